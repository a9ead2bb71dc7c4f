#!/usr/bin/env bash
# Kubernetes 1.34.3: writing the default `updateStrategy: {type: RollingUpdate}` changes what a deleted pod gets.
#
# During a rollout that hangs, people delete a pod so that it gets the new template. That works if the StatefulSet has
# no `updateStrategy`, because the API server then also fills in `rollingUpdate: {partition: 0}`. If the manifest names
# the type, `rollingUpdate` stays empty, and the controller creates the lower pods again with the old template
# (pkg/controller/statefulset/stateful_set_utils.go, `newVersionedStatefulSetPod`).
#
# Seen, for the first of three pods:
#   implicit: new
#   explicit: old
set -euo pipefail
dir=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create --yes --quiet --prefix "$dir/conda" --override-channels -c conda-forge --no-deps \
    kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16 >/dev/null
export PATH=$dir/conda/bin:$PATH KUBECONFIG=$dir/kubeconfig
cd "$dir"

free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
await() { for _ in $(seq 240); do "$@" >/dev/null 2>&1 && return; sleep 0.5; done; return 1; }
store=http://127.0.0.1:$(free_port) port=$(free_port) token=$(openssl rand -hex 16)
openssl genrsa -out key.pem 2048 2>/dev/null
echo "$token,admin,admin,system:masters" >tokens.csv
etcd --listen-client-urls "$store" --advertise-client-urls "$store" \
    --listen-peer-urls "http://127.0.0.1:$(free_port)" >etcd.log 2>&1 &
kube-apiserver --etcd-servers "$store" --bind-address 127.0.0.1 --secure-port "$port" --cert-dir certs \
    --advertise-address 192.0.2.1 --service-cluster-ip-range 10.0.0.0/24 --token-auth-file tokens.csv \
    --service-account-issuer test --service-account-key-file key.pem --service-account-signing-key-file key.pem \
    --disable-admission-plugins ServiceAccount >api.log 2>&1 &
await test -e certs/apiserver.crt
{
    kubectl config set-cluster own --server "https://127.0.0.1:$port" --insecure-skip-tls-verify
    kubectl config set-credentials own --token "$token"
    kubectl config set-context own --cluster own --user own
    kubectl config use-context own
} >/dev/null
await kubectl get --raw /readyz
kube-controller-manager --kubeconfig kubeconfig --controllers statefulset --leader-elect=false --secure-port 0 \
    >controller.log 2>&1 &

image_of() { kubectl get pod "$1" --output 'jsonpath={.spec.containers[0].image}'; }
is_new() { [[ $(image_of "$1") == new ]]; }
try() { # NAME STRATEGY. No pod is scheduled, so the rollout stops after the last pod
    kubectl apply --filename - >/dev/null <<END
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: $1}
spec:
  replicas: 3
  podManagementPolicy: Parallel
  updateStrategy: $2
  selector: {matchLabels: {app: $1}}
  template:
    metadata: {labels: {app: $1}}
    spec: {containers: [{name: main, image: old}]}
END
    await image_of "$1-2"
    kubectl set image "statefulset/$1" main=new >/dev/null
    await is_new "$1-2"
    sleep 2
    kubectl delete pod "$1-0" --wait=false >/dev/null
    sleep 2
    await image_of "$1-0"
    echo "$1: $(image_of "$1-0")" | tee -a seen
}
try implicit '{}'
try explicit '{type: RollingUpdate}'

diff - seen <<'EOF'
implicit: new
explicit: old
EOF

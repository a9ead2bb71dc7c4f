#!/usr/bin/env bash
# node.sh COMMAND...: runs the command beside a real Kubernetes with a control plane and three workers. packages.sh starts
# it as the first process of its own namespaces, so the cluster ends with the command.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
(($$ == 1)) || { echo "This script would change the machine. Run nox -s e2e instead." >&2; exit 2; }
NAME=node NUMBER=1 OWN=$WORK/state/node
source "$here/machine.sh"
WORKERS=(worker-{2,3,4})
VOLUMES=60 # on each worker: enough for all tests, since none is used twice
export KUBECONFIG=$STATE/kubeconfig KUBECACHEDIR=$STATE/cache
export GOMAXPROCS=1 GOGC=200 # dozens of Go programs share a few cores. This saves a third of kubectl's time
mkdir -p "$OWN"

create_network() {
    ip link add node address 02:00:00:00:00:01 type bridge
    ip address add $ADDRESS/24 dev node
    ip link set node up
    ip route add default dev node
    echo 0 | tee /proc/sys/net/ipv4/conf/{all,node}/send_redirects >/dev/null
    unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY # no proxy can be reached from here
}

certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$STATE/$1.key" -out "$STATE/$1.crt" "${@:2}" 2>/dev/null
}

start_control_plane() {
    certificate ca -subj /CN=ca -addext keyUsage=keyCertSign
    # One certificate serves for the servers and for the administrator.
    certificate all -subj /O=system:masters/CN=admin -CA "$STATE/ca.crt" -CAkey "$STATE/ca.key" \
        -addext basicConstraints=CA:FALSE -addext "subjectAltName=IP:$ADDRESS,IP:10.96.0.1,DNS:kubernetes.default.svc"
    cat >"$KUBECONFIG" <<END
apiVersion: v1
kind: Config
clusters: [{name: e2e, cluster: {server: "https://$ADDRESS:6443", certificate-authority: $STATE/ca.crt}}]
users: [{name: e2e, user: {client-certificate: $STATE/all.crt, client-key: $STATE/all.key}}]
contexts: [{name: e2e, context: {cluster: e2e, user: e2e}}]
current-context: e2e
END
    start etcd --data-dir "$STATE/etcd" --unsafe-no-fsync
    # With etcd 3.4, the estimate of list costs only fills the log with errors.
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address $ADDRESS --advertise-address $ADDRESS \
        --feature-gates SizeBasedListCostEstimate=false \
        --authorization-mode RBAC --client-ca-file "$STATE/ca.crt" --service-cluster-ip-range 10.96.0.0/16 \
        --tls-cert-file "$STATE/all.crt" --tls-private-key-file "$STATE/all.key" \
        --kubelet-client-certificate "$STATE/all.crt" --kubelet-client-key "$STATE/all.key" \
        --kubelet-preferred-address-types InternalIP --service-account-issuer https://kubernetes.default.svc \
        --service-account-key-file "$STATE/all.crt" --service-account-signing-key-file "$STATE/all.key"
    await kubectl get --raw /readyz
    start kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --root-ca-file "$STATE/ca.crt" \
        --service-account-private-key-file "$STATE/all.key" --kube-api-qps 200 --kube-api-burst 400
    start kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
    await kubectl get serviceaccount default
}

print_volumes() { # for the node $1, instead of a provisioner. They are `local`, because hostPath ignores fsGroup
    for index in $(seq --format "$1-%g" $VOLUMES); do
        mkdir -p "$STATE/volumes/$index"
        cat <<END
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: volume-$index}, spec: {storageClassName: local,
 capacity: {storage: 100Gi}, accessModes: [ReadWriteOnce], local: {path: $STATE/volumes/$index},
 nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$1]}]}]}}}}
END
    done
}

prepare_machine
create_network
start_containerd
import_images >"$OWN/import.log" &
importing=$!
start_control_plane
for worker in "${WORKERS[@]}"; do
    "$here/worker.sh" on "$worker"
    print_volumes "$worker" | kubectl create --filename - >/dev/null
done
wait $importing
start_node
start kubectl proxy
start python3 "$here/policies.py" "$STATE"
start python3 "$here/shares.py"
for name in node "${WORKERS[@]}"; do await kubectl wait --for condition=Ready "node/$name"; done
kubectl taint node node node-role.kubernetes.io/control-plane:NoSchedule >/dev/null
kubectl apply --filename "$here/addons.yaml" >/dev/null
await kubectl --namespace kube-system rollout status deployment/coredns --timeout 5s
echo "Started the cluster ($SECONDS s more)"

export E2E_IMAGE=localhost/couchdiscover:e2e E2E_COUCHDB_IMAGE=localhost/couchdb:e2e
export E2E_POSTSTART_IMAGE=localhost/couchdb-couchdiscover:e2e
export E2E_RELEASED_COUCHDB_IMAGE=localhost/couchdb${E2E_RELEASED_COUCHDB_HOME:+-released}:e2e
export E2E_CONTROL_PLANE=node E2E_POWER=$here/worker.sh
"$@"
exit # so that bash stays the first process, which adopts the containers' orphans

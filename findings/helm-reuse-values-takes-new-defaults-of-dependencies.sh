#!/usr/bin/env bash
# Helm 3.19.0: `helm upgrade --reuse-values` ignores a chart's new default, but applies that of its dependency.
#
# A chart and its dependency each get a new value with a default. Authors expect the same for both: either the new
# templates see no value, or the default. So a dependency's new default can change a release that was to stay as it is.
#
# Seen after the upgrade:
#   parent: absent
#   dependency: new default
set -euo pipefail
dir=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create --yes --quiet --prefix "$dir/conda" --override-channels -c conda-forge --no-deps \
    kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16 kubernetes-helm=3.19.0 >/dev/null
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

write_chart() { # FOLDER NAME VALUES
    mkdir -p "$1/templates"
    echo "{apiVersion: v2, name: $2, version: 1.0.0}" >"$1/Chart.yaml"
    echo "$3" >"$1/values.yaml"
    cat >"$1/templates/map.yaml" <<END
{apiVersion: v1, kind: ConfigMap, metadata: {name: $2}, data: {added: {{ .Values.added | default "absent" }} }}
END
}
write_both() { # VALUES
    write_chart parent parent "$1"
    write_chart parent/charts/dependency dependency "$1"
    echo "{apiVersion: v2, name: parent, version: 1.0.0, dependencies: [{name: dependency, version: 1.0.0}]}" \
        >parent/Chart.yaml
}
await kubectl get namespace default
write_both '{old: 1}'
helm install release parent >/dev/null
write_both '{old: 1, added: new default}'
helm upgrade release parent --reuse-values >/dev/null
for name in parent dependency; do
    echo "$name: $(kubectl get configmap $name --output 'jsonpath={.data.added}')" | tee -a seen
done

diff - seen <<'EOF'
parent: absent
dependency: new default
EOF

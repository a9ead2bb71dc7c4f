#!/usr/bin/env bash
# node.sh COMMAND...: runs the command beside a real Kubernetes of one node. packages.sh starts it as the first
# process of its own namespaces, so the cluster ends with the command.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
(($$ == 1)) || { echo "This script would change the machine. Run nox -s e2e instead." >&2; exit 2; }
STATE=$WORK/state
ADDRESS=10.200.0.1 # only in this network namespace
VOLUMES=120        # enough for all tests, since none is used twice
export KUBECONFIG=$STATE/kubeconfig KUBECACHEDIR=$STATE/cache
mkdir "$STATE"

start() { "$@" >"$STATE/$1.log" 2>&1 </dev/null & }
await() { # repeats a command until it succeeds, for at most three minutes
    local end=$((SECONDS + 180))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < end)) || { echo "Timed out waiting for: $*" >&2; tail -n 5 "$STATE"/*.log >&2; exit 1; }
        sleep 0.3
    done
}

prepare_machine() {
    mount --make-rshared /
    mount -t tmpfs none /sys/fs/cgroup # the kubelet sees only our own cgroups
    for name in $(cut -d: -f2 /proc/self/cgroup); do
        mount --mkdir -t cgroup -o "${name/#name=/none,name=}" none "/sys/fs/cgroup/${name#name=}"
    done
    # The kubelet changes these settings of the whole machine, so it gets copies.
    for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_max{keys,bytes}; do
        cat "/proc/sys/$setting" >"/run/${setting##*/}"
        mount --bind "/run/${setting##*/}" "/proc/sys/$setting"
    done
    hostname node
    ip link set lo up
    ip link add node type bridge
    ip address add $ADDRESS/24 dev node
    ip link set node up
    ip route add default dev node
    echo 1 >/proc/sys/net/ipv4/ip_forward
    unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY # no proxy can be reached from here
}

start_containerd() {
    mkdir "$STATE/cni"
    cat >"$STATE/cni/pods.conflist" <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp",
 "ipam": {"type": "host-local", "subnet": "10.244.0.0/16", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
    cat >"$STATE/containerd.toml" <<END
version = 2
root = "$STATE/containerd"
plugins."io.containerd.internal.v1.opt".path = "$STATE/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:e2e"
restrict_oom_score_adj = true # otherwise, no pod starts without CAP_SYS_RESOURCE
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$STATE/cni"}
END
    start containerd --config "$STATE/containerd.toml"
}

import_images() {
    await ctr version
    for archive in "$WORK"/images/*.tar; do ctr --namespace k8s.io images import "$archive"; done
    for name in $(grep -rhoP 'image: \K\S+/pause:\S+' examples | sort -u); do
        ctr --namespace k8s.io images tag localhost/pause:e2e "$name"
    done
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

start_node() {
    cat >"$STATE/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $STATE/ca.crt}}
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
resolvConf: ""
failSwapOn: false
failCgroupV1: false
oomScoreAdj: 0
imageGCHighThresholdPercent: 100 # a removed image cannot be pulled again
evictionHard: {memory.available: 100Mi} # and no evictions because of the disk
END
    # With the values 0, kube-proxy leaves the machine's settings alone.
    start kube-proxy --kubeconfig "$KUBECONFIG" --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 \
        --conntrack-tcp-timeout-close-wait 0 --oom-score-adj 0
    start kubelet --kubeconfig "$KUBECONFIG" --config "$STATE/kubelet.yaml" --root-dir "$STATE/kubelet" --node-ip $ADDRESS
}

print_volumes() { # instead of a provisioner. They are `local`, because hostPath ignores fsGroup
    for index in $(seq $VOLUMES); do
        mkdir -p "$STATE/volumes/$index"
        cat <<END
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: volume-$index}, spec: {storageClassName: local,
 capacity: {storage: 100Gi}, accessModes: [ReadWriteOnce], local: {path: $STATE/volumes/$index},
 nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node]}]}]}}}}
END
    done
}

prepare_machine
start_containerd
import_images >"$STATE/import.log" &
importing=$!
start_control_plane
wait $importing
start_node
kubectl apply --filename "$here/addons.yaml" >/dev/null
print_volumes | kubectl create --filename - >/dev/null
await kubectl --namespace kube-system rollout status deployment/coredns --timeout 5s
echo "Started the cluster ($SECONDS s more)"

export E2E_IMAGE=localhost/couchdiscover:e2e E2E_COUCHDB_IMAGE=localhost/couchdb:e2e
export E2E_POSTSTART_IMAGE=localhost/couchdb-couchdiscover:e2e
"$@"
exit # so that bash stays the first process, which adopts the containers' orphans

# What all Kubernetes nodes of the cluster from packages do. node.sh and worker.sh read this file, each in its own
# namespaces. They set NAME, NUMBER (1 for the control plane), and OWN, the folder of this Kubernetes node.
STATE=$WORK/state
ADDRESS=10.200.0.$NUMBER # only in these network namespaces
PODS=10.244.$NUMBER.0/24

start() { "$@" >>"$OWN/$1.log" 2>&1 </dev/null & }
await() { # repeats a command until it succeeds, for at most three minutes
    local end=$((SECONDS + 180))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < end)) || { echo "Timed out waiting for: $*" >&2; tail -n 5 "$OWN"/*.log >&2; exit 1; }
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
    # policies.py reads the pods' addresses here.
    mkdir -p "$OWN/network"
    mount --mkdir --bind "$OWN/network" /var/lib/cni
    hostname "$NAME"
    ip link set lo up
    echo 1 >/proc/sys/net/ipv4/ip_forward
}

start_containerd() {
    mkdir -p "$OWN/cni"
    cat >"$OWN/cni/pods.conflist" <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp",
 "ipam": {"type": "host-local", "subnet": "$PODS", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
    cat >"$OWN/containerd.toml" <<END
version = 2
root = "$OWN/containerd"
plugins."io.containerd.internal.v1.opt".path = "$OWN/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:e2e"
restrict_oom_score_adj = true # otherwise, no pod starts without CAP_SYS_RESOURCE
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$OWN/cni"}
END
    start containerd --config "$OWN/containerd.toml"
}

import_images() {
    await ctr version
    for archive in "$WORK"/images/*.tar; do ctr --namespace k8s.io images import "$archive"; done
    ctr --namespace k8s.io images tag localhost/couchdiscover:e2e{,-newer}
    [[ -z ${E2E_RELEASED:-} ]] || ctr --namespace k8s.io images tag localhost/released:e2e localhost/couchdiscover:e2e-released
    for name in $(grep -rhoP 'image: \K\S+/pause:\S+' examples | sort -u); do
        ctr --namespace k8s.io images tag localhost/pause:e2e "$name"
    done
}

start_node() {
    cat >"$OWN/kubelet.yaml" <<END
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
    start kubelet --kubeconfig "$KUBECONFIG" --config "$OWN/kubelet.yaml" --root-dir "$OWN/kubelet" --cert-dir "$OWN/pki" \
        --node-ip "$ADDRESS"
}

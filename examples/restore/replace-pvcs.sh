#!/usr/bin/env bash
# Stops a StatefulSet, TAKES ITS DATA AWAY, and creates the PVCs in ./volumes.yaml:
#
#   replace-pvcs.sh NAMESPACE/STATEFULSET PODS [INDEX_TEMPLATE | none]
#
# NAMESPACE must be kubectl's current namespace, because the commands after this script use that one, too.
# PODS is the number of pods in the backup. If the StatefulSet has several volumeClaimTemplates, INDEX_TEMPLATE names
# the one for view indexes, whose PVCs are deleted too. The script changes nothing until its checks have passed, stops
# at the first failure, and can be run again. It starts no pod. See docs/how-to/restore.md#restore-in-place.
set -euo pipefail

refuse() { echo "$1 Nothing was changed." >&2; exit 1; }
read_volumes() { kubectl create --dry-run=client -f volumes.yaml -o jsonpath="{$1}{'\n'}"; }

[[ ${1:-} == ?*/?* && ${2:-} == [1-9]*([0-9]) ]] || refuse "Usage: $0 NAMESPACE/STATEFULSET PODS [INDEX_TEMPLATE | none]."
namespace=${1%/*} statefulset=${1#*/} pods=$2 index_template=${3:-}
current=$(kubectl get statefulset "$statefulset" -o jsonpath='{.metadata.namespace}')
[[ $current == "$namespace" ]] || refuse "kubectl's current namespace is $current, not $namespace."
templates=$(kubectl get statefulset "$statefulset" -o jsonpath='{.spec.volumeClaimTemplates[*].metadata.name}')
pvcs=$(read_volumes .metadata.name)
snapshots=$(read_volumes .spec.dataSource.name)

# A pod whose PVC is missing, or has another name, would start empty.
data_template=${pvcs%%-"$statefulset"-0*}
[[ " $templates " == *" $data_template "* && $pvcs == "$(seq -f "$data_template-$statefulset-%g" 0 $((pods - 1)))" ]] ||
  refuse "volumes.yaml must list $pods PVCs in order, named like ${templates%% *}-$statefulset-0, but lists: ${pvcs//$'\n'/, }."

# Only the server notices a size such as 100GB. Its other objections are expected while the old PVCs exist.
objections=$(kubectl create --dry-run=server -f volumes.yaml 2>&1 || true)
! grep -E 'BadRequest|is invalid' <<<"$objections" >&2 || refuse "Kubernetes rejects volumes.yaml."

(($(sort -u <<<"$snapshots" | wc -w) == pods)) || refuse "Each PVC in volumes.yaml needs a snapshot of its own."
kubectl wait --for=jsonpath='{.status.readyToUse}'=true --timeout=10s volumesnapshot $snapshots ||
  refuse "The snapshots in volumes.yaml are missing or not ready."

# CouchDB keeps indexes that are newer than the data, so that views would silently lack documents.
obsolete_templates=$data_template
if [[ $templates != "$data_template" && $index_template != none ]]; then
  [[ $index_template != "$data_template" && " $templates " == *" $index_template "* ]] ||
    refuse "The StatefulSet has several volumeClaimTemplates: $templates. Add the one for view indexes, or 'none', as the third argument."
  obsolete_templates+="|$index_template"
fi

# This includes the PVCs of pods that were added after the backup, which could repeat newer deletions.
present=$(kubectl get pvc -o name)
obsolete=$(grep -E "/($obsolete_templates)-$statefulset-[0-9]+$" <<<"$present" || true)

# Some storage systems delete a volume's snapshots with it (longhorn/longhorn#4083), so the volumes outlive their PVCs.
for pvc in $obsolete; do
  volume=$(kubectl get "$pvc" -o jsonpath='{.spec.volumeName}')
  [[ -z $volume ]] || kubectl patch pv "$volume" --patch '{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}'
done

kubectl scale statefulset "$statefulset" --replicas=0
kubectl wait statefulset "$statefulset" --for=jsonpath='{.status.replicas}'=0 --timeout=10m
[[ -z $obsolete ]] || kubectl delete --ignore-not-found --timeout=10m $obsolete
kubectl create -f volumes.yaml
kubectl label -f volumes.yaml "couchdiscover/statefulset=$statefulset" # as on the chart's own PVCs

#!/usr/bin/env bash
# Hands existing volumes to a StatefulSet that expects other PVC names, in kubectl's current namespace:
#
#   rename-pvcs.sh STATEFULSET OLD_PVC...
#
# The volume of the first OLD_PVC gets the PVC data-STATEFULSET-0, that of the second data-STATEFULSET-1, and so on.
# Kubernetes cannot rename a PVC, so we replace the PVC, and keep the volume behind it. The script stops at the first
# failure, and can be run again. See docs/how-to/restore.md#rename-pvcs.
set -euo pipefail

fail() { echo "$1" >&2; exit 1; }

(($# >= 2)) || fail "Usage: $0 STATEFULSET OLD_PVC..."
statefulset=$1
shift

# Two nodes on one volume destroy its files, so the old pods must be gone before a new one can get their volume.
in_use=$(kubectl get pods -o jsonpath='{..claimName}')
for old; do
  [[ " $in_use " != *" $old "* ]] || fail "A pod still uses PVC $old. Stop it, and run this script again."
  [[ $old != "data-$statefulset-"+([0-9]) ]] || fail "PVC $old already has a name that $statefulset uses. Leave it as it is."
done

ordinal=0
for old; do
  new=data-$statefulset-$((ordinal++))
  spec=$(kubectl get pvc "$old" --ignore-not-found -o jsonpath='{.spec}')
  if [[ -z $spec ]]; then
    echo "PVC $old does not exist. Checking whether an earlier run has replaced it by $new."
  else
    volume=$(kubectl get pvc "$old" -o jsonpath='{.spec.volumeName}')
    # Without Retain, Kubernetes could delete the volume together with the old PVC.
    kubectl patch pv "${volume:?PVC $old has no volume}" --patch '{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}'
    # This fails if the new PVC exists with another volume.
    kubectl apply -f - <<END
{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": $spec,
 "metadata": {"name": "$new", "labels": {"couchdiscover/statefulset": "$statefulset"}}}
END
    # A repeated run must not clear the UID again, because Kubernetes would then mark the bound PVC as Lost.
    owner=$(kubectl get pv "$volume" -o jsonpath='{.spec.claimRef.name}')
    if [[ $owner != "$new" ]]; then
      kubectl patch pv "$volume" --patch '{"spec": {"claimRef": {"name": "'"$new"'", "uid": null}}}'
    fi
  fi
  kubectl wait --for=jsonpath='{.status.phase}'=Bound pvc "$new" --timeout 2m
  kubectl delete pvc "$old" --ignore-not-found --timeout 2m
done

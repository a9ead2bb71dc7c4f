# Refuses a copy of a pod, as from `kubectl debug --copy-to`, because it mounts the same volume. The StatefulSet labels
# each of its pods with the pod's name, and a copy has either no such label or that of the original.
if [ "$POD" != "$POD_IN_LABEL" ]; then
  echo "$POD is a copy of a pod. A second CouchDB on the same volume would lose data." \
    "Delete this pod, and see docs/how-to/troubleshooting.md#look-into-a-pod." >&2
  exit 1
fi

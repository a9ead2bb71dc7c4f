# Snapshots of the volumes, to be created in the ORIGINAL's namespace. Stop all writers first, because deleted
# documents could otherwise come back. See docs/how-to/restore.md#take-snapshots.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: couchdb-0
spec:
  source:
    persistentVolumeClaimName: data-db-couchdb-0
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: couchdb-1
spec:
  source:
    persistentVolumeClaimName: data-db-couchdb-1
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: couchdb-2
spec:
  source:
    persistentVolumeClaimName: data-db-couchdb-2

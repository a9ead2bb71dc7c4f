# Makes the snapshots available in a new namespace. Replace `copy` with the name of that namespace, and
# fill in DRIVER and the handles. See docs/how-to/restore.md#disaster-recovery.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotContent
metadata:
  name: copy-couchdb-0 # has no namespace, so the name must be unique in the cluster
spec:
  deletionPolicy: Retain # deleting this object must not delete the original's snapshot
  driver: DRIVER
  source:
    snapshotHandle: HANDLE-OF-COUCHDB-0
  volumeSnapshotRef:
    name: couchdb-0
    namespace: copy
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: couchdb-0
spec:
  source:
    volumeSnapshotContentName: copy-couchdb-0
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotContent
metadata:
  name: copy-couchdb-1 # has no namespace, so the name must be unique in the cluster
spec:
  deletionPolicy: Retain # deleting this object must not delete the original's snapshot
  driver: DRIVER
  source:
    snapshotHandle: HANDLE-OF-COUCHDB-1
  volumeSnapshotRef:
    name: couchdb-1
    namespace: copy
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: couchdb-1
spec:
  source:
    volumeSnapshotContentName: copy-couchdb-1
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotContent
metadata:
  name: copy-couchdb-2 # has no namespace, so the name must be unique in the cluster
spec:
  deletionPolicy: Retain # deleting this object must not delete the original's snapshot
  driver: DRIVER
  source:
    snapshotHandle: HANDLE-OF-COUCHDB-2
  volumeSnapshotRef:
    name: couchdb-2
    namespace: copy
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: couchdb-2
spec:
  source:
    volumeSnapshotContentName: copy-couchdb-2

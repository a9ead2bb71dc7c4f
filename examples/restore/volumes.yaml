# PVCs that are filled from the snapshots. They have the names that the StatefulSet would give its own
# PVCs, so it uses them instead of creating empty ones. It does not matter which pod gets which volume.
# They need Kubernetes 1.29 or newer.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-couchdb-0
  labels:
    app.kubernetes.io/name: couchdb
spec:
  accessModes: [ReadWriteOnce]
  dataSource:
    apiGroup: snapshot.storage.k8s.io
    kind: VolumeSnapshot
    name: couchdb-0
  resources:
    requests:
      storage: 10Gi # at least as much as the original has
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-couchdb-1
  labels:
    app.kubernetes.io/name: couchdb
spec:
  accessModes: [ReadWriteOnce]
  dataSource:
    apiGroup: snapshot.storage.k8s.io
    kind: VolumeSnapshot
    name: couchdb-1
  resources:
    requests:
      storage: 10Gi # at least as much as the original has
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-couchdb-2
  labels:
    app.kubernetes.io/name: couchdb
spec:
  accessModes: [ReadWriteOnce]
  dataSource:
    apiGroup: snapshot.storage.k8s.io
    kind: VolumeSnapshot
    name: couchdb-2
  resources:
    requests:
      storage: 10Gi # at least as much as the original has

# several pods on one PersistentVolumeClaim: 0 here, with the warning that the nodes destroy each other's files
apiVersion: v1
kind: Secret
metadata: {name: couchdb-admin}
stringData:
  COUCHDB_USER: admin
  COUCHDB_PASSWORD: example
---
apiVersion: v1
kind: Service
metadata: {name: couchdb}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: couchdb}
  ports:
    - {name: couchdb, port: 5984}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: couchdb}
spec:
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: couchdb}
spec:
  replicas: 2
  serviceName: couchdb
  selector: {matchLabels: {app: couchdb}}
  template:
    metadata: {labels: {app: couchdb}}
    spec:
      containers:
        - name: couchdb
          image: couchdb:3.5
          envFrom: [{secretRef: {name: couchdb-admin}}]
          env:
            - {name: COUCHDB_ERLANG_COOKIE, value: example}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NODENAME, value: $(POD_NAME).couchdb.default.svc.cluster.local}
          volumeMounts: [{name: data, mountPath: /opt/couchdb/data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: couchdb}}]

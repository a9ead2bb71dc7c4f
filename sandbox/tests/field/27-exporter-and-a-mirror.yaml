# CouchDB is a container called db, from a registry of one's own, beside an exporter with a port in the same Service: 0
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
    - {name: metrics, port: 9984}
    - {name: http, port: 80, targetPort: http}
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
        - name: exporter
          image: example.com/couchdb-prometheus-exporter:v30
          ports: [{name: metrics, containerPort: 9984}]
          env:
            - {name: COUCHDB_PASSWORD, valueFrom: {secretKeyRef: {name: couchdb-admin, key: COUCHDB_PASSWORD}}}
        - name: db
          image: registry.example.com:5000/mirror/couchdb:3.4.3
          ports: [{name: http, containerPort: 5984}]
          envFrom: [{secretRef: {name: couchdb-admin}}]
          env:
            - {name: COUCHDB_ERLANG_COOKIE, value: example}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NODENAME, value: $(POD_NAME).couchdb.default.svc.cluster.local}

# couchdiscover in an initContainer, and CouchDB not before it: it can never start; 2 at once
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
      initContainers:
        - {name: join, image: couchdiscover:1}
      containers:
        - name: couchdb
          image: couchdb:3.5
          env:
            - {name: COUCHDB_ERLANG_COOKIE, value: example}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NODENAME, value: $(POD_NAME).couchdb.default.svc.cluster.local}
            - {name: COUCHDB_USER, value: admin}
            - {name: COUCHDB_PASSWORD, value: not-to-be-seen}

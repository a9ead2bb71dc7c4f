# a search server in a StatefulSet of its own, whose image is called couchdb, too: run 0
apiVersion: v1
kind: Secret
metadata: {name: couchdb-admin}
stringData:
  COUCHDB_USER: admin
  COUCHDB_PASSWORD: example
  COUCHDB_SECRET: s
---
apiVersion: v1
kind: Service
metadata: {name: couchdb}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: couchdb}
  ports:
    - {name: http, port: 5984}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: couchdb}
spec:
  replicas: 3
  serviceName: couchdb
  selector: {matchLabels: {app: couchdb}}
  template:
    metadata: {labels: {app: couchdb}}
    spec:
      containers:
        - name: db
          image: couchdb:3.5
          ports:
            - {name: http, containerPort: 5984}
          envFrom: [{secretRef: {name: couchdb-admin}}]
          env:
            - {name: COUCHDB_ERLANG_COOKIE, value: example}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NODENAME, value: $(POD_NAME).couchdb.default.svc.cluster.local}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: nouveau}
spec:
  serviceName: nouveau
  selector: {matchLabels: {app: nouveau}}
  template:
    metadata: {labels: {app: nouveau}}
    spec:
      containers:
        - {name: nouveau, image: "couchdb:3.5.2-nouveau"}

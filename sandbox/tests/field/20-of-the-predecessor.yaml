# names with hyphens, a container that is called like the StatefulSet, COUCHDB_ADMIN_… and COUCHDB_CLUSTER_SIZE: 0
apiVersion: v1
kind: Service
metadata: {name: my-couch}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: my-couch}
  ports:
    - {port: 5984}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: my-couch}
spec:
  replicas: 2
  serviceName: my-couch
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: my-couch}}
  template:
    metadata: {labels: {app: my-couch}}
    spec:
      containers:
        - name: my-couch
          image: couchdb:3.5
          ports:
            - {containerPort: 5984}
          env:
            - {name: COUCHDB_ERLANG_COOKIE, value: example}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NODENAME, value: $(POD_NAME).my-couch.default.svc.cluster.local}
            - {name: COUCHDB_USER, value: admin}
            - {name: COUCHDB_PASSWORD, value: not-to-be-seen}
            - {name: COUCHDB_ADMIN_USER, value: admin}
            - {name: COUCHDB_ADMIN_PASS, value: not-to-be-seen}
            - {name: COUCHDB_CLUSTER_SIZE, value: "2"}
        - {name: logs, image: busybox}

# a ledger's peer, in a container that is called like the StatefulSet, and its one CouchDB beside it: 0, with the warning that it cannot grow
apiVersion: v1
kind: Service
metadata: {name: peer0}
spec:
  selector: {app: peer0}
  ports:
    - {name: grpc, port: 7051}
    - {name: state, port: 5984}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: peer0}
spec:
  replicas: 1
  serviceName: peer0
  selector: {matchLabels: {app: peer0}}
  template:
    metadata: {labels: {app: peer0}}
    spec:
      containers:
        - name: peer0
          image: example.com/fabric-peer:2.5
          ports: [{containerPort: 7051}]
          env:
            - {name: CORE_LEDGER_STATE_COUCHDBCONFIG_USERNAME, value: admin}
            - {name: CORE_LEDGER_STATE_COUCHDBCONFIG_PASSWORD, value: example}
        - name: state
          image: couchdb:3.3.3
          ports: [{containerPort: 5984}]
          env:
            - {name: COUCHDB_ERLANG_COOKIE, value: example}
            - {name: COUCHDB_USER, value: admin}
            - {name: COUCHDB_PASSWORD, value: example}

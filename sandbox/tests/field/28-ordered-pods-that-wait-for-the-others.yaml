# with seeds, /_up succeeds only in the cluster, and OrderedReady creates no second pod before: 4 at the deadline, with the remedy
apiVersion: v1
kind: Secret
metadata: {name: couchdb-admin}
stringData:
  COUCHDB_USER: admin
  COUCHDB_PASSWORD: example
---
apiVersion: v1
kind: ConfigMap
metadata: {name: seeds}
data:
  seedlist.ini: |
    [cluster]
    seedlist = couchdb@couchdb-0.couchdb.default.svc.cluster.local,couchdb@couchdb-1.couchdb.default.svc.cluster.local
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
      securityContext: {runAsUser: 5984}
      containers:
        - name: couchdb
          image: couchdb:3.5
          envFrom: [{secretRef: {name: couchdb-admin}}]
          env:
            - {name: COUCHDB_ERLANG_COOKIE, value: example}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NODENAME, value: $(POD_NAME).couchdb.default.svc.cluster.local}
          readinessProbe: {httpGet: {path: /_up, port: 5984}}
          volumeMounts:
            - {name: seeds, mountPath: /opt/couchdb/etc/default.d/seedlist.ini, subPath: seedlist.ini}
      volumes:
        - {name: seeds, configMap: {name: seeds}}

# seeds of another namespace, couchdiscover in each pod, one pod after the other: 6 at the first, naming the setting; no member written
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
kind: ConfigMap
metadata: {name: seeds}
data:
  seedlist.ini: |
    [cluster]
    seedlist = couchdb@couchdb-0.couchdb.prod.svc.cluster.local,couchdb@couchdb-1.couchdb.prod.svc.cluster.local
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
        - name: couchdb
          image: couchdb:3.5
          restartPolicy: Always
          envFrom: [{secretRef: {name: couchdb-admin}}]
          env:
            - {name: COUCHDB_ERLANG_COOKIE, value: example}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NODENAME, value: $(POD_NAME).couchdb.default.svc.cluster.local}
          volumeMounts:
            - {name: seeds, mountPath: /opt/couchdb/etc/default.d/seedlist.ini, subPath: seedlist.ini}
        - name: couchdiscover
          image: couchdiscover:1
      securityContext: {runAsUser: 5984}
      containers:
        - {name: pause, image: pause}
      volumes:
        - {name: seeds, configMap: {name: seeds}}

# handlers for tokens and cookies only: run 5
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
      securityContext: {runAsUser: 5984}
      containers:
        - name: db
          image: couchdb:3.5
          ports:
            - {name: http, containerPort: 5984}
          envFrom: [{secretRef: {name: couchdb-admin}}]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NODENAME, value: $(POD_NAME).couchdb.default.svc.cluster.local}
          volumeMounts:
            - {name: ini, mountPath: /opt/couchdb/etc/default.d/auth.ini, subPath: auth.ini}
      volumes:
        - {name: ini, configMap: {name: ini}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: ini}
data:
  auth.ini: |
    [chttpd]
    require_valid_user = true
    authentication_handlers = {chttpd_auth, jwt_authentication_handler}, {chttpd_auth, cookie_authentication_handler}

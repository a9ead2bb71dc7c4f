# pods in the host's network, which use the host's DNS: 4, naming the dnsPolicy
apiVersion: v1
kind: Secret
metadata:
  name: couch
stringData:
  user: admin
  pass: x1y2z3
  secret: abcdef
  cookie: flavour
---
apiVersion: v1
kind: Service
metadata:
  name: db
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: db
  ports:
  - name: http
    port: 5984
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
spec:
  serviceName: db
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: db
  template:
    metadata:
      labels:
        app: db
    spec:
      hostNetwork: true
      containers:
      - name: couchdb
        image: couchdb:3.5.2
        env:
        - name: POD
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: COUCHDB_USER
          valueFrom:
            secretKeyRef:
              name: couch
              key: user
        - name: COUCHDB_PASSWORD
          valueFrom:
            secretKeyRef:
              name: couch
              key: pass
        - name: COUCHDB_SECRET
          valueFrom:
            secretKeyRef:
              name: couch
              key: secret
        - name: COUCHDB_ERLANG_COOKIE
          valueFrom:
            secretKeyRef:
              name: couch
              key: cookie
        - name: NODENAME
          value: $(POD).db.default.svc.cluster.local
        ports:
        - name: http
          containerPort: 5984
        volumeMounts:
        - name: data
          mountPath: /opt/couchdb/data
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 5Gi

# args with a shell script, for which the image's entry point sets up no administrator: 4, saying so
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
        args:
        - sh
        - -c
        - /opt/couchdb/bin/couchdb & sleep 5; curl -X PUT http://$COUCHDB_USER:$COUCHDB_PASSWORD@127.0.0.1:5984/_users;
          wait
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 5Gi

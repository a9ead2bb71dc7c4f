# what the official Helm chart 4.6 makes: an init container copies the settings, ERL_FLAGS names the node: 0
apiVersion: v1
kind: Secret
metadata: {name: db-couchdb}
stringData: {adminUsername: admin, adminPassword: not-to-be-seen, cookieAuthSecret: s, erlangCookie: c}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: db-couchdb}
data:
  inifile: |
    [chttpd]
    bind_address = any
    [couchdb]
    uuid = 0123456789abcdef0123456789abcdef
  seedlistinifile: |
    [cluster]
    seedlist = couchdb@db-couchdb-0.db-couchdb.default.svc.cluster.local,couchdb@db-couchdb-1.db-couchdb.default.svc.cluster.local
---
apiVersion: v1
kind: Service
metadata: {name: db-couchdb}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: couchdb, release: db}
  ports:
    - {name: couchdb, port: 5984}
---
apiVersion: v1
kind: Service
metadata: {name: db-svc-couchdb}
spec:
  selector: {app: couchdb, release: db}
  ports:
    - {port: 5984, targetPort: 5984}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db-couchdb}
spec:
  replicas: 2
  serviceName: db-couchdb
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: couchdb, release: db}}
  template:
    metadata: {labels: {app: couchdb, release: db}}
    spec:
      initContainers:
        - name: init-copy
          image: busybox:latest
          command: [sh, -c, cp /tmp/chart.ini /default.d; cp /tmp/seedlist.ini /default.d; ls -lrt /default.d;]
          volumeMounts:
            - {name: config, mountPath: /tmp/}
            - {name: config-storage, mountPath: /default.d}
      containers:
        - name: couchdb
          image: couchdb:3.5.0
          ports:
            - {name: couchdb, containerPort: 5984}
            - {name: epmd, containerPort: 4369}
            - {containerPort: 9100}
          env:
            - {name: COUCHDB_USER, valueFrom: {secretKeyRef: {name: db-couchdb, key: adminUsername}}}
            - {name: COUCHDB_PASSWORD, valueFrom: {secretKeyRef: {name: db-couchdb, key: adminPassword}}}
            - {name: COUCHDB_SECRET, valueFrom: {secretKeyRef: {name: db-couchdb, key: cookieAuthSecret}}}
            - {name: COUCHDB_ERLANG_COOKIE, valueFrom: {secretKeyRef: {name: db-couchdb, key: erlangCookie}}}
            - {name: ERL_FLAGS, value: " -name couchdb "}
          readinessProbe: {httpGet: {path: /_up, port: 5984}}
          volumeMounts:
            - {name: config-storage, mountPath: /opt/couchdb/etc/default.d}
            - {name: database-storage, mountPath: /opt/couchdb/data}
      volumes:
        - {name: config-storage, emptyDir: {}}
        - {name: database-storage, emptyDir: {}}
        - name: config
          configMap:
            name: db-couchdb
            items: [{key: inifile, path: chart.ini}, {key: seedlistinifile, path: seedlist.ini}]

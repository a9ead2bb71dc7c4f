# our example without runAsUser, as OpenShift's default constraint wants it: 4, naming the constraint that allows it
apiVersion: v1
kind: Service
metadata:
  name: couchdb
  labels:
    app.kubernetes.io/name: couchdb
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: couchdb
  ports:
  - name: couchdb
    port: 5984
  - name: epmd
    port: 4369
  - name: erlang
    port: 9100
---
apiVersion: v1
kind: Service
metadata:
  name: couchdb-http
  labels:
    app.kubernetes.io/name: couchdb
spec:
  selector:
    app.kubernetes.io/name: couchdb
  ports:
  - name: couchdb
    port: 5984
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: couchdb
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: couchdb
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: couchdb
  labels:
    app.kubernetes.io/name: couchdb
spec:
  serviceName: couchdb
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: couchdb
  template:
    metadata:
      labels:
        app.kubernetes.io/name: couchdb
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: couchdb
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: couchdb
        image: docker.io/library/couchdb:3.5.2.1
        ports:
        - name: couchdb
          containerPort: 5984
        - name: epmd
          containerPort: 4369
        - name: erlang
          containerPort: 9100
        env:
        - name: COUCHDB_USER
          valueFrom:
            secretKeyRef:
              name: couchdb-admin
              key: COUCHDB_USER
        - name: COUCHDB_PASSWORD
          valueFrom:
            secretKeyRef:
              name: couchdb-admin
              key: COUCHDB_PASSWORD
        - name: COUCHDB_SECRET
          valueFrom:
            secretKeyRef:
              name: couchdb-admin
              key: COUCHDB_SECRET
        - name: COUCHDB_ERLANG_COOKIE
          valueFrom:
            secretKeyRef:
              name: couchdb-admin
              key: COUCHDB_ERLANG_COOKIE
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: NODENAME
          value: $(POD_NAME).couchdb.$(POD_NAMESPACE).svc.cluster.local
        readinessProbe:
          exec:
            command:
            - bash
            - -c
            - "status() { # of the answer to GET $1, asked with the header $2\n  exec\
              \ 3<>/dev/tcp/localhost/5984 &&\n    printf 'GET %s HTTP/1.0\\r\\nHost:\
              \ localhost\\r\\n%s\\r\\n' \"$1\" \"$2\" >&3 &&\n    read -r -t 4 _\
              \ code _ <&3 && echo \"$code\"\n} 2>/dev/null\nup=$(status /_up)\n[[\
              \ $up == 200 || $up == 401 ]] || { echo \"/_up: ${up:-no answer}\";\
              \ exit 1; }\n[[ -e /tmp/joined ]] && exit 0\nlogin=$(printf %s \"${COUCHDB_USER%$'\\\
              n'}:${COUCHDB_PASSWORD%$'\\n'}\" | base64 -w0)\nusers=$(status /_users\
              \ \"Authorization: Basic $login\"$'\\r\\n')\n[[ $users == 200 ]] ||\
              \ { echo \"not in the cluster yet: /_users: $users\"; exit 1; }\ntouch\
              \ /tmp/joined\n"
          periodSeconds: 5
          timeoutSeconds: 10
        livenessProbe:
          tcpSocket:
            port: couchdb
          periodSeconds: 20
          timeoutSeconds: 5
          failureThreshold: 6
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
        resources:
          requests:
            cpu: 250m
            memory: 256Mi
          limits:
            memory: 1Gi
        volumeMounts:
        - name: data
          mountPath: /opt/couchdb/data
        - name: uuid
          mountPath: /opt/couchdb/etc/default.d/20-uuid.ini
          subPath: uuid.ini
          readOnly: true
      volumes:
      - name: uuid
        configMap:
          name: couchdb-uuid
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 10Gi
---
apiVersion: v1
kind: Secret
metadata:
  name: couchdb-admin
stringData:
  COUCHDB_USER: admin
  COUCHDB_PASSWORD: x1y2z3
  COUCHDB_SECRET: abcdef
  COUCHDB_ERLANG_COOKIE: flavour
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: couchdb-uuid
data:
  uuid.ini: '[couchdb]

    uuid = 0123456789abcdef0123456789abcdef

    '
  COUCHDB_UUID: 0123456789abcdef0123456789abcdef

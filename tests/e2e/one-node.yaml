# What most people begin with: one node with `single_node`, and without a name or an Erlang cookie.
apiVersion: v1
kind: Service
metadata: {name: couchdb}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: couchdb}
  ports: [{name: couchdb, port: 5984}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: couchdb}
data:
  own.ini: |
    [couchdb]
    single_node = true
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: couchdb}
spec:
  serviceName: couchdb
  replicas: 1
  selector: {matchLabels: {app.kubernetes.io/name: couchdb}}
  template:
    metadata: {labels: {app.kubernetes.io/name: couchdb}}
    spec:
      securityContext:
        {runAsNonRoot: true, runAsUser: 5984, fsGroup: 5984, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: couchdb
          image: docker.io/library/couchdb
          envFrom: [{secretRef: {name: couchdb-admin}}]
          readinessProbe: {httpGet: {path: /_up, port: 5984}, periodSeconds: 2}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /opt/couchdb/data}
            - {name: settings, mountPath: /opt/couchdb/etc/default.d/own.ini, subPath: own.ini}
      volumes: [{name: settings, configMap: {name: couchdb}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}

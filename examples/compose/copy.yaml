# Pods that only sleep, so that you can copy CouchDB's data folders into their PVCs. Follow ../../docs/how-to/migrate.md.
# If your values set storage.className, nodeSelector or tolerations, add the same settings here, because many volumes
# cannot leave the machine or zone in which they were created.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: couchdb-copy
spec:
  replicas: 3 # the number of your nodes
  serviceName: couchdb-copy
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: couchdb-copy}
  template:
    metadata:
      labels: {app.kubernetes.io/name: couchdb-copy}
    spec:
      automountServiceAccountToken: false
      affinity: # spreads the volumes, which CouchDB's pods will have to follow
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: {matchLabels: {app.kubernetes.io/name: couchdb-copy}}
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector: {matchLabels: {app.kubernetes.io/name: couchdb-copy}}
      securityContext:
        runAsNonRoot: true
        runAsUser: 5984
        fsGroup: 5984
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: copy
          image: docker.io/library/couchdb:3.5.4 # any CouchDB image, because CouchDB does not start
          command: [tini, sleep, infinity]
          workingDir: /data
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi # storage.size in my-values.yaml

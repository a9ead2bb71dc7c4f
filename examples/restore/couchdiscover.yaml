# A Job that makes the databases on the restored volumes readable. To see the steps first, add --dry-run
# to its arguments. Kubernetes 1.29 or newer.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: couchdiscover-restore
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: couchdiscover-restore
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [couchdb]
    verbs: [get]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices] # cannot be limited by name, because Kubernetes generates the names
    verbs: [list]
  - apiGroups: [""]
    resources: [services] # to report a missing or wrong Service
    resourceNames: [couchdb]
    verbs: [get]
  # couchdiscover does not read Secrets, because the Job's `env` has the credentials. If you remove
  # `env`, couchdiscover takes them from CouchDB's container, and needs this permission:
  # - apiGroups: [""]
  #   resources: [secrets]
  #   resourceNames: [couchdb-admin]
  #   verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: couchdiscover-restore
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: couchdiscover-restore
subjects:
  - kind: ServiceAccount
    name: couchdiscover-restore
---
apiVersion: batch/v1
kind: Job
metadata:
  name: couchdiscover
  labels:
    app.kubernetes.io/name: couchdiscover
spec:
  backoffLimit: 3
  # One day. --timeout restarts after each successful step, so a restore of many databases can take much
  # longer than --timeout.
  activeDeadlineSeconds: 86400
  ttlSecondsAfterFinished: 86400 # keeps the log for a day
  podFailurePolicy:
    rules:
      - action: Ignore # an eviction does not count as a failure
        onPodConditions:
          - type: DisruptionTarget
            status: "True"
      - action: FailJob # with these exit codes, a retry does not help
        onExitCodes:
          containerName: couchdiscover
          operator: In
          values: [2, 3, 5, 6]
  template:
    metadata:
      labels:
        app.kubernetes.io/name: couchdiscover # the NetworkPolicy allows pods with this label
    spec:
      restartPolicy: Never # podFailurePolicy requires this, and each try keeps its log
      serviceAccountName: couchdiscover-restore
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: couchdiscover
          image: localhost/couchdiscover:1.1.0
          # With `hold`, the restored _replicator stays on hold, so that replications do not run twice. If
          # this StatefulSet replaces the original, use `start`.
          args: [adopt, --statefulset=couchdb, --replications=hold, --timeout=5m]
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
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources: # measured: 40 MiB for up to 20 nodes, and 61 MiB with 20,000 databases
            requests:
              cpu: 50m
              memory: 48Mi
            limits:
              memory: 128Mi

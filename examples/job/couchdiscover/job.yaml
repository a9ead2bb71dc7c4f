# A Job that joins the pods of the StatefulSet "couchdb" into one cluster. Kubernetes 1.29 or newer.
#
# Apply it together with the StatefulSet, or later. It waits for objects that do not exist yet.
#
# If your pods lack the container `reopen` of ../../statefulset/, run it again after CouchDB has restarted:
# ../again/ has the command. Until then, the administrator's sessions can fail on other nodes.
# ../../cronjob/ does this automatically.
#
# If your StatefulSet has another name, see docs/how-to/manifests.md#another-name.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: couchdiscover
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: couchdiscover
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
  - apiGroups: [""]
    resources: [persistentvolumeclaims] # to fail while they are being deleted
    verbs: [list]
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
  name: couchdiscover
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: couchdiscover
subjects:
  - kind: ServiceAccount
    name: couchdiscover
---
apiVersion: batch/v1
kind: Job
metadata:
  name: couchdiscover
  labels:
    app.kubernetes.io/name: couchdiscover
  # annotations:
  #   # For Argo CD. Do not use PostSync: it waits for Ready pods, which can wait for this Job. If you
  #   # use waves, give the Job the wave of the StatefulSet, and everything that waits for the cluster
  #   # this wave or a later one.
  #   argocd.argoproj.io/hook: Sync
  #   argocd.argoproj.io/hook-delete-policy: BeforeHookCreation
spec:
  backoffLimit: 3
  # One day. If a pod has lost its volume, couchdiscover waits until CouchDB has replicated the data back
  # to it, which can take longer than --timeout.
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
      serviceAccountName: couchdiscover
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: couchdiscover
          image: localhost/couchdiscover:1.1.0
          # In a Job, you must name the StatefulSet.
          args: [run, --statefulset=couchdb, --timeout=5m]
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
            # The previous credentials, which are only needed during a rotation: see
            # docs/how-to/rotation.md.
            - name: COUCHDB_FORMER_USER
              valueFrom:
                secretKeyRef: {name: couchdb-admin, key: COUCHDB_FORMER_USER, optional: true}
            - name: COUCHDB_FORMER_PASSWORD
              valueFrom:
                secretKeyRef: {name: couchdb-admin, key: COUCHDB_FORMER_PASSWORD, optional: true}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources: # measured: 40 MiB for up to 20 nodes, and under 80 MiB with 100,000 databases
            requests:
              cpu: 50m
              memory: 48Mi
            limits:
              memory: 128Mi

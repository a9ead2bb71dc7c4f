# A smoke test. It fails unless the cluster is ready and each node can store a document. Kubernetes 1.29 or newer.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: couchdiscover-check
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: couchdiscover-check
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
    resources: [persistentvolumeclaims] # to report those that are being deleted
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: couchdiscover-check
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: couchdiscover-check
subjects:
  - kind: ServiceAccount
    name: couchdiscover-check
---
apiVersion: batch/v1
kind: Job
metadata:
  name: couchdiscover-check
  labels:
    app.kubernetes.io/name: couchdiscover
spec:
  backoffLimit: 0 # a smoke test must pass at the first try
  activeDeadlineSeconds: 400
  template:
    metadata:
      labels:
        app.kubernetes.io/name: couchdiscover # the NetworkPolicy allows pods with this label
    spec:
      restartPolicy: Never
      serviceAccountName: couchdiscover-check
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: couchdiscover
          image: localhost/couchdiscover:1.1.0
          args: [check, --wait, --write-test, --statefulset=couchdb, --timeout=5m]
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
          resources: # measured: 40 MiB for up to 20 nodes, and under 80 MiB with 100,000 databases
            requests:
              cpu: 50m
              memory: 48Mi
            limits:
              memory: 128Mi

# A Job that creates the Secret and the ConfigMap for the other examples, with random values. CouchDB's
# pods wait until both exist.
#
# It does not change objects that exist. If the Secret is missing although older PVCs exist, the Job fails
# instead of creating new passwords. To use your own values, see
# docs/how-to/manifests.md#passwords-and-secrets.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: couchdb-credentials
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: couchdb-credentials
rules:
  # The Job can create Secrets and ConfigMaps, but cannot change them. Kubernetes cannot limit `create` to
  # certain names.
  - apiGroups: [""]
    resources: [secrets, configmaps]
    verbs: [create]
  # The Job needs these permissions to detect that the Secret is missing although older PVCs exist.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [couchdb-admin]
    verbs: [get]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [list]
  - apiGroups: [batch]
    resources: [jobs]
    resourceNames: [couchdb-credentials]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: couchdb-credentials
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: couchdb-credentials
subjects:
  - kind: ServiceAccount
    name: couchdb-credentials
---
apiVersion: batch/v1
kind: Job
metadata:
  name: couchdb-credentials
spec:
  backoffLimit: 6
  ttlSecondsAfterFinished: 86400
  template:
    spec:
      restartPolicy: Never
      serviceAccountName: couchdb-credentials
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: credentials
          image: localhost/couchdiscover:1.1.0
          command: [/opt/couchdiscover/bin/python3]
          args: [-m, couchdiscover.credentials]
          env:
            - name: SECRET_NAME
              value: couchdb-admin
            - name: UUID_CONFIG_MAP
              value: couchdb-uuid
            - name: CLAIM_PREFIX # the PVCs are called data-couchdb-0, data-couchdb-1, ...
              value: data-couchdb
            - name: JOB_NAME
              value: couchdb-credentials
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 50m
              memory: 48Mi
            limits:
              memory: 128Mi

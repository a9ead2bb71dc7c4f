# A Job that creates the Secret and the ConfigMap for the other examples, with random values. CouchDB's
# pods wait until both exist.
#
# It does not change objects that exist. To use your own values, see "Passwords and secrets" in
# ../README.md.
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
  # The Job can create Secrets and ConfigMaps, but cannot read or change them. Kubernetes cannot limit
  # `create` to certain names.
  - apiGroups: [""]
    resources: [secrets, configmaps]
    verbs: [create]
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
          image: ghcr.io/couchdiscover/couchdiscover:1.0.0
          command: [/opt/couchdiscover/bin/python3]
          args: [-m, couchdiscover.credentials]
          env:
            - name: SECRET_NAME
              value: couchdb-admin
            - name: UUID_CONFIG_MAP
              value: couchdb-uuid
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

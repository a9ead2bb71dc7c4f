# couchdiscover can read its own StatefulSet and the addresses of the pods.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: couchdb
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: couchdb-couchdiscover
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
  # couchdiscover does not read Secrets, because its `env` in couchdb.yaml has the credentials. If you
  # remove `env`, couchdiscover takes them from CouchDB's container, and needs this permission:
  # - apiGroups: [""]
  #   resources: [secrets]
  #   resourceNames: [couchdb-admin]
  #   verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: couchdb-couchdiscover
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: couchdb-couchdiscover
subjects:
  - kind: ServiceAccount
    name: couchdb

{{- /* What the container `reopen` may read, with the official chart's service account. */}}
{{- $name := include "couchdb.fullname" .Subcharts.couchdb }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-reopen
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $name | quote }}]
    verbs: [get]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
  - apiGroups: [""]
    resources: [services]
    resourceNames: [{{ $name | quote }}]
    verbs: [get]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ .Values.couchdb.extraSecretName | default $name | quote }}]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-reopen
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-reopen
subjects:
  - kind: ServiceAccount
    name: {{ include "couchdb.serviceAccount" .Subcharts.couchdb }}
    namespace: {{ .Release.Namespace | quote }}

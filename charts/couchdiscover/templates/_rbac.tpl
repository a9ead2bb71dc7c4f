{{/*
A service account that can only read. Takes `chart` (this chart's context), `name`, and optionally `annotations` and
`lists`: whether it may list claims and StatefulSets.
*/}}
{{- define "couchdiscover.rbac" -}}
{{- $values := .chart.Values }}
{{- $statefulset := include "couchdiscover.statefulset" .chart -}}
apiVersion: v1
kind: ServiceAccount
{{ include "couchdiscover.metadata" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "couchdiscover.metadata" . }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $statefulset | quote }}]
    verbs: [get]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
  - apiGroups: [""]
    resources: [services]
    resourceNames: [{{ $values.service | default $statefulset | quote }}]
    verbs: [get]
  {{- if .lists }}
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [list]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [list]
  {{- end }}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ prepend ($values.otherSecrets | default list) (include "couchdiscover.secret" .chart) | toJson }}
    verbs: [get]
  {{- with $values.configMaps }}
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: {{ toJson . }}
    verbs: [get]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "couchdiscover.metadata" . }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ .name }}
subjects:
  - kind: ServiceAccount
    name: {{ .name }}
    namespace: {{ .chart.Release.Namespace | quote }}
{{- end }}

{{/* The metadata of an object. Takes the same. */}}
{{- define "couchdiscover.metadata" -}}
metadata:
  name: {{ .name }}
  namespace: {{ .chart.Release.Namespace | quote }}
  labels:
    {{- include "couchdiscover.labels" .chart | nindent 4 }}
  {{- with .annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}

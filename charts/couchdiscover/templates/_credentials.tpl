{{/*
The hook that creates CouchDB's Secret and the ConfigMap with its UUID, unless they exist. Takes `chart`, and
`variables`, the environment variables that couchdiscover/credentials/job.py describes.

Because a Job creates these two objects, they belong to no release, and neither an uninstallation nor pruning deletes
them. Kubernetes cannot limit the verb `create` to certain names, so we have Helm delete the Job's permissions as soon
as the hooks have succeeded.
*/}}
{{- define "couchdiscover.credentials" -}}
{{- $name := printf "%s-secrets" (include "couchdiscover.name" .chart) }}
{{- $events := include "couchdiscover.events" (list .chart "credentials" "pre") }}
{{- $annotations := dict
  "helm.sh/hook" $events
  "helm.sh/hook-weight" "-3"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded"
}}
{{- $rules := include "couchdiscover.credentialsRules" .variables -}}
{{ include "couchdiscover.rbac" (dict "chart" .chart "name" $name "annotations" $annotations "rules" $rules) }}
---
{{ include "couchdiscover.hook" (dict "chart" .chart "name" $name "account" $name "events" $events "weight" "-2"
  "module" "couchdiscover.credentials" "variables" .variables) }}
{{- end }}

{{- define "couchdiscover.credentialsRules" -}}
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [list]
{{- with .SECRET_NAME }}
- apiGroups: [""]
  resources: [secrets]
  verbs: [create]
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [{{ quote . }}]
  verbs: [get]
{{- end }}
{{- with .EXISTING_SECRET }}
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [{{ quote . }}]
  verbs: [get]
{{- end }}
{{- if .STATEFULSET }}
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [list]
{{- end }}
{{- if .UUID_CONFIG_MAP }}
- apiGroups: [""]
  resources: [configmaps]
  verbs: [create]
{{- end }}
{{- end }}

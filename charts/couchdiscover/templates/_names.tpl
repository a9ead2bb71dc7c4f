{{/* The name of all objects. It leaves room for a suffix, and for the one that a CronJob adds. */}}
{{- define "couchdiscover.name" -}}
{{ .Release.Name | trunc 38 | trimSuffix "-" }}-couchdiscover
{{- end }}

{{- define "couchdiscover.statefulset" -}}
{{ .Values.statefulset | default (printf "%s-couchdb" .Release.Name) }}
{{- end }}

{{- define "couchdiscover.secret" -}}
{{ .Values.secret | default (include "couchdiscover.statefulset" .) }}
{{- end }}

{{- define "couchdiscover.labels" -}}
app.kubernetes.io/name: couchdiscover
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

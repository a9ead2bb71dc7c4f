{{/*
The base name of this chart's objects. The release name is truncated to leave room for our own suffixes, and for the
suffix that a CronJob adds to the names of its Jobs. The chart couchdb-cluster passes a `Prefix` that includes its alias.
*/}}
{{- define "couchdiscover.name" -}}
{{ .Release.Prefix | default .Release.Name | trunc 38 | trimSuffix "-" }}-couchdiscover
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

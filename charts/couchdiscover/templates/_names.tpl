{{/*
The base name of this chart's objects. The chart couchdb-cluster passes a `Prefix` that includes its alias.

Kubernetes allows a CronJob's name only 52 characters, which leaves 38 for the release name. A longer name is shortened,
and ends with a checksum, because two releases that differ only at the end would otherwise replace each other's hooks.
*/}}
{{- define "couchdiscover.name" -}}
{{- $prefix := .Release.Prefix | default .Release.Name }}
{{- if gt (len $prefix) 38 }}
{{- $prefix = printf "%s-%s" (trunc 29 $prefix | trimAll "-.") (sha256sum $prefix | trunc 8) }}
{{- end -}}
{{ $prefix }}-couchdiscover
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

{{ define "couchdb.fullname" }}{{ .Values.fullnameOverride | default .Release.Name }}-couchdb{{ end }}
{{- define "couchdb.serviceAccount" }}{{ include "couchdb.fullname" . }}{{ end }}

{{ define "couchdb.fullname" }}{{ .Values.fullnameOverride | default .Release.Name }}-couchdb{{ end }}

{{/*
The text that Helm prints after an installation or upgrade. It is a named template so that a parent chart can include
it, because Helm does not show the notes of a dependency. Takes this chart's context.
*/}}
{{- define "couchdiscover.notes" -}}
{{- if . }}{{/* the subchart can be switched off */}}
{{- $kubectl := printf "kubectl --namespace %s" .Release.Namespace -}}
To verify the cluster:

  helm test --namespace {{ .Release.Namespace }} {{ .Release.Name }} --logs

To get the administrator's password:

  {{ $kubectl }} get secret {{ include "couchdiscover.secret" . }} -o jsonpath='{.data.{{ .Values.passwordKey }}}' | base64 -d

To reach the database at http://localhost:5984/:

  {{ $kubectl }} port-forward statefulset/{{ include "couchdiscover.statefulset" . }} 5984
{{- end }}
{{- end }}

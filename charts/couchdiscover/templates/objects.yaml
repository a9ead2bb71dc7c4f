{{- if not .Values.includedByParent }}
{{ include "couchdiscover.objects" . }}
{{- end }}

{{- if .Values.cronJob.enabled }}
{{- $name := include "couchdiscover.name" . }}
{{- $args := list "run" "--cluster-state=existing" -}}
apiVersion: batch/v1
kind: CronJob
{{ include "couchdiscover.metadata" (dict "chart" . "name" $name) }}
spec:
  schedule: {{ .Values.cronJob.schedule | quote }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 300
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 0 # the next run is the retry
      {{- include "couchdiscover.pods" (dict "chart" . "account" $name "args" $args) | nindent 6 }}
{{- end }}

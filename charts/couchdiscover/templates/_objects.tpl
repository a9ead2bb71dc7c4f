{{/* Everything that needs no value of a parent chart. Takes this chart's context. */}}
{{- define "couchdiscover.objects" -}}
{{ include "couchdiscover.reader" (dict "chart" . "name" (include "couchdiscover.name" .)) }}
---
{{ include "couchdiscover.after" . }}
---
{{ include "couchdiscover.test" . }}
---
{{ include "couchdiscover.cronJob" . }}
{{- end }}

{{/*
Forms the cluster, adds new nodes, and removes drained ones. The cluster's state does not follow from .Release.IsUpgrade:
after a failed installation, the next try is an upgrade.
*/}}
{{- define "couchdiscover.after" -}}
{{- $name := include "couchdiscover.name" . }}
{{- $args := list "scale" "--phase=after"
  (ternary "--rebalance" "--no-rebalance" (default false .Values.rebalance))
  (printf "--cluster-state=%s" .Values.clusterState)
}}
{{- $events := "post-install,post-upgrade,post-rollback" -}}
{{ include "couchdiscover.hook" (dict "chart" . "name" (printf "%s-after" $name) "account" $name "events" $events "args" $args "movesData" true) }}
{{- end }}

{{/* For `helm test`. It is a pod, because `helm test --logs` fails for a Job. */}}
{{- define "couchdiscover.test" -}}
{{- $name := include "couchdiscover.name" . }}
{{- $pod := include "couchdiscover.pod" (dict "chart" . "account" $name "args" (list "check" "--write-test")) | fromYaml }}
{{- $annotations := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" }}
{{- $metadata := dict "name" (printf "%s-test" $name) "namespace" .Release.Namespace "annotations" $annotations }}
{{- merge (dict "apiVersion" "v1" "kind" "Pod" "metadata" $metadata) $pod | toYaml }}
{{- end }}

{{/* `run` in a Job that is not a hook. Kubernetes cannot change a Job, so its name changes with its pods. */}}
{{- define "couchdiscover.job" -}}
{{- $name := include "couchdiscover.name" . }}
{{- $args := list "run" (printf "--cluster-state=%s" .Values.clusterState) }}
{{- $pods := include "couchdiscover.pods" (dict "chart" . "account" $name "args" $args) -}}
apiVersion: batch/v1
kind: Job
{{ include "couchdiscover.metadata" (dict "chart" . "name" (printf "%s-%s" $name (sha256sum $pods | trunc 8))) }}
spec:
  backoffLimit: 6
  {{- $pods | nindent 2 }}
{{- end }}

{{/* It exists also if it is not enabled, so that `kubectl create job --from` can start `run` at any time. */}}
{{- define "couchdiscover.cronJob" -}}
{{- $name := include "couchdiscover.name" . }}
{{- $args := list "run" "--cluster-state=existing" -}}
apiVersion: batch/v1
kind: CronJob
{{ include "couchdiscover.metadata" (dict "chart" . "name" $name) }}
spec:
  schedule: {{ .Values.cronJob.schedule | quote }}
  suspend: {{ not .Values.cronJob.enabled }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 300
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 0 # the next run is the retry
      {{- include "couchdiscover.pods" (dict "chart" . "account" $name "args" $args) | nindent 6 }}
{{- end }}

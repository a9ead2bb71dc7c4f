{{/* All objects that this chart can render without values from a parent chart. Takes this chart's context. */}}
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
The join hook, which runs after Helm has applied the StatefulSet. It forms the cluster, adds new nodes, and removes
drained nodes from the cluster.

We cannot derive --cluster-state from .Release.IsUpgrade: after a failed installation, the next attempt is an upgrade,
although the cluster may not exist yet.

The hook normally shares its service account with the CronJob and the test. With `copyFiles`, it has its own, because
those two must not be able to run commands in CouchDB's pods.
*/}}
{{- define "couchdiscover.after" -}}
{{- $name := include "couchdiscover.name" . }}
{{- $args := list "scale" "--phase=after"
  (ternary "--rebalance" "--no-rebalance" (default false .Values.rebalance))
}}
{{- $args = concat $args (include "couchdiscover.stateArgs" . | fromJsonArray) }}
{{- $events := include "couchdiscover.events" (list . "join" "post") }}
{{- $account := $name }}
{{- if .Values.copyFiles }}
{{- $args = append $args "--copy-files" }}
{{- $account = printf "%s-after" $name -}}
{{ include "couchdiscover.reader" (dict "chart" . "name" $account "movesData" true) }}
---
{{ end -}}
{{ include "couchdiscover.hook" (dict "chart" . "name" (printf "%s-after" $name) "account" $account "events" $events "args" $args "movesData" true) }}
{{- end }}

{{/* The check that `helm test` runs. It is a bare pod, because `helm test --logs` fails for a Job. */}}
{{- define "couchdiscover.test" -}}
{{- $name := include "couchdiscover.name" . }}
{{- $pod := include "couchdiscover.pod" (dict "chart" . "account" $name "args" (list "check" "--write-test")) | fromYaml }}
{{- $annotations := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" }}
{{- $metadata := dict "name" (printf "%s-test" $name) "namespace" .Release.Namespace "annotations" $annotations }}
{{- merge (dict "apiVersion" "v1" "kind" "Pod" "metadata" $metadata) $pod | toYaml }}
{{- end }}

{{/*
An ordinary Job with `couchdiscover run`, which starts together with the release's other objects. Kubernetes does not
allow changes to a Job's pod template, so the name includes a checksum of it, and a change creates a new Job.

Unlike a hook, this Job is not created again if an upgrade is repeated. If it had failed, it would never create its
databases, and Helm 4's `--wait` would fail in each later upgrade, even after the cluster's repair. So the Job never
gives up: after any error, Kubernetes restarts its container, with pauses of up to five minutes.

It has no ttlSecondsAfterFinished, because the next upgrade or sync would create a deleted Job again.
*/}}
{{- define "couchdiscover.job" -}}
{{- $name := include "couchdiscover.name" . }}
{{- $args := prepend (include "couchdiscover.stateArgs" . | fromJsonArray) "run" }}
{{- $pod := include "couchdiscover.pod" (dict "chart" . "account" $name "args" $args "restartPolicy" "OnFailure") -}}
apiVersion: batch/v1
kind: Job
{{ include "couchdiscover.metadata" (dict "chart" . "name" (printf "%s-%s" $name (sha256sum $pod | trunc 8))) }}
spec:
  backoffLimit: 2147483647 # the maximum
  template:
    {{- $pod | nindent 4 }}
{{- end }}

{{/*
The CronJob that repeats `couchdiscover run`. If it is not enabled, it still exists but is suspended, so that `kubectl
create job --from` can start a run at any time.
*/}}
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

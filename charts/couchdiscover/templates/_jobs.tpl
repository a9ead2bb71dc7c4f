{{/*
A Job that Helm runs at some `events`. Takes also `chart`, `name`, `account` and `args`.

Without before-hook-creation, Helm 4 would report the result of the previous Job, and run nothing.
*/}}
{{- define "couchdiscover.hook" -}}
{{- $annotations := dict
  "helm.sh/hook" .events
  "helm.sh/hook-delete-policy" "before-hook-creation"
  "helm.sh/hook-output-log-policy" "hook-failed"
-}}
apiVersion: batch/v1
kind: Job
{{ include "couchdiscover.metadata" (dict "chart" .chart "name" .name "annotations" $annotations) }}
spec:
  backoffLimit: 2
  ttlSecondsAfterFinished: 86400
  {{- include "couchdiscover.pods" . | nindent 2 }}
{{- end }}

{{/* The pods of a Job. Takes `chart`, `account` and `args`. A retry does not help after the codes of FailJob. */}}
{{- define "couchdiscover.pods" -}}
{{- $values := .chart.Values -}}
podFailurePolicy:
  rules:
    - action: Ignore
      onPodConditions:
        - type: DisruptionTarget
          status: "True"
    - action: FailJob
      onExitCodes:
        containerName: couchdiscover
        operator: In
        values: [2, 3, 5, 6]
template:
  metadata:
    labels:
      {{- merge (include "couchdiscover.labels" .chart | fromYaml) ($values.podLabels | default dict) | toYaml | nindent 6 }}
    {{- with $values.podAnnotations }}
    annotations:
      {{- toYaml . | nindent 6 }}
    {{- end }}
  spec:
    restartPolicy: Never
    serviceAccountName: {{ .account }}
    {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "affinity" }}
    {{- with index $values $key }}
    {{ $key }}:
      {{- toYaml . | nindent 6 }}
    {{- end }}
    {{- end }}
    securityContext:
      {{- toYaml $values.podSecurityContext | nindent 6 }}
    containers:
      - name: couchdiscover
        image: {{ $values.image | quote }}
        imagePullPolicy: {{ $values.imagePullPolicy }}
        args:
          {{- toYaml .args | nindent 10 }}
          - --statefulset={{ include "couchdiscover.statefulset" .chart }}
          - --timeout={{ $values.timeout }}
        env:
          - name: COUCHDISCOVER_RELEASE
            value: {{ .chart.Release.Name | quote }}
        {{- with $values.env }}
          {{- toYaml . | nindent 10 }}
        {{- end }}
        securityContext:
          {{- toYaml $values.securityContext | nindent 10 }}
        resources:
          {{- toYaml $values.resources | nindent 10 }}
{{- end }}

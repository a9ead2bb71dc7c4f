{{- /* The hooks, the test, the CronJob, and the permissions of the initContainer. They come from the chart couchdiscover. */}}
{{- $name := include "couchdb-cluster.name" . }}
{{- $chart := include "couchdb-cluster.hooks" . | fromJson }}
{{- $tag := splitList "@" .Values.image | first | regexFind ":[^:/]+$" | trimPrefix ":" | default "latest" }}
{{- $variables := dict
  "SECRET_NAME" (empty .Values.existingSecret | ternary $name "")
  "UUID_CONFIG_MAP" (printf "%s-uuid" $name)
  "CLAIM_PREFIX" (printf "data-%s" $name)
-}}
{{ include "couchdiscover.credentials" (dict "chart" $chart "variables" $variables) }}
---
{{ include "couchdiscover.before" (dict "chart" $chart "replicas" .Values.replicas "couchdbVersion" $tag) }}
---
{{ include "couchdiscover.objects" $chart }}
---
{{ include "couchdiscover.rbac" (dict "chart" $chart "name" $name "rules" (include "couchdiscover.podRules" $chart)) }}

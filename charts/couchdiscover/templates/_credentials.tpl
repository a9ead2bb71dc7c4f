{{/*
The first step of the hook couchdiscover.before creates CouchDB's Secret and its UUID once. No release contains these two
objects, so neither an uninstallation nor pruning deletes them.
*/}}

{{/*
A Python program that runs this step, and after its success the command in its arguments.

The step is not an initContainer, because Helm would not print its refusals. The program is not a part of the image,
because `--reuse-values` keeps an earlier image.
*/}}
{{- define "couchdiscover.credentialsFirst" -}}
import os, runpy, sys
try:
    runpy.run_module("couchdiscover.credentials", run_name="__main__")
except SystemExit as ended:
    if ended.code:
        raise
os.execv(sys.executable, [sys.executable, "-m", "couchdiscover", *sys.argv[1:]])
{{- end }}

{{/*
The step's permission to create objects. Takes `chart`, the hook's `account` and `events`, and `credentials`.

Kubernetes cannot limit `create` to certain names, so this permission goes when the hooks have succeeded.
*/}}
{{- define "couchdiscover.creator" -}}
{{- $resources := list }}
{{- if .credentials.SECRET_NAME }}
{{- $resources = append $resources "secrets" }}
{{- end }}
{{- if .credentials.UUID_CONFIG_MAP }}
{{- $resources = append $resources "configmaps" }}
{{- end }}
{{- if $resources }}
{{- $name := printf "%s-secrets" (include "couchdiscover.name" .chart) }}
{{- $annotations := dict
  "helm.sh/hook" .events
  "helm.sh/hook-weight" "-1"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded"
}}
{{- $rules := list (dict "apiGroups" (list "") "resources" $resources "verbs" (list "create")) | toYaml -}}
{{ include "couchdiscover.role" (dict "chart" .chart "name" $name "account" .account "annotations" $annotations "rules" $rules) }}
{{- end }}
{{- end }}

{{/*
The value `env` for a pod with this step. Takes `chart` and `credentials`.

Kubernetes would not start the container without a Secret that it is about to create or to wait for. So variables from
these Secrets are optional.
*/}}
{{- define "couchdiscover.credentialsEnv" -}}
{{- $secrets := list .credentials.SECRET_NAME .credentials.EXISTING_SECRET | compact }}
{{- $env := deepCopy (.chart.Values.env | default list) }}
{{- range $env }}
{{- if has (dig "valueFrom" "secretKeyRef" "name" "" .) $secrets }}
{{- $_ := set .valueFrom.secretKeyRef "optional" true }}
{{- end }}
{{- end }}
{{- range $name, $value := .credentials }}
{{- $env = append $env (dict "name" $name "value" (toString $value)) }}
{{- end }}
{{- toYaml $env }}
{{- end }}

{{/* The name of the StatefulSet, and of the Service for clients. */}}
{{- define "couchdb-cluster.name" -}}
{{- if gt (len .Release.Name) 44 }}
{{- fail "Kubernetes cannot create pods for such a long name. Use a release name of at most 44 characters." }}
{{- end -}}
{{ .Release.Name }}-couchdb
{{- end }}

{{/*
The Secret and the key of each of CouchDB's variables, as JSON. Templates must not rely on new defaults in values.yaml:
`helm upgrade --reuse-values` leaves them out.
*/}}
{{- define "couchdb-cluster.secretKeys" -}}
{{- $own := include "couchdb-cluster.name" . }}
{{- $variables := dict "user" "COUCHDB_USER" "password" "COUCHDB_PASSWORD" "sessionSecret" "COUCHDB_SECRET" "erlangCookie" "COUCHDB_ERLANG_COOKIE" }}
{{- $sources := dict }}
{{- range $value, $variable := $variables }}
{{- $key := dig $value $variable ($.Values.secretKeys | default dict) }}
{{- if and $.Values.existingSecret $key }}
{{- $_ := set $sources $variable (dict "name" $.Values.existingSecret "key" $key) }}
{{- else if and $key (ne $key $variable) }}
{{- fail (printf "secretKeys.%s would be ignored, because existingSecret is empty. Name your Secret there." $value) }}
{{- else if eq $.Values.existingSecret $own }}
{{- fail (printf "Cannot generate secretKeys.%s: your Secret has the name of the chart's own one, %s. Add this key to it, or rename it." $value $own) }}
{{- else }}
{{- $_ := set $sources $variable (dict "name" $own "key" $variable "isGenerated" true) }}
{{- end }}
{{- end }}
{{- toJson $sources }}
{{- end }}

{{/* The UUID in `config`. Without one, a hook creates a ConfigMap with a random one. */}}
{{- define "couchdb-cluster.uuid" -}}
{{ (default dict (default dict .Values.config).couchdb).uuid | default "" }}
{{- end }}

{{/* "true" if the metrics port is on. */}}
{{- define "couchdb-cluster.hasMetrics" -}}
{{ if (.Values.metrics | default dict).clients }}true{{ end }}
{{- end }}

{{/*
Kubernetes copies these labels to the PVCs. So they lack app.kubernetes.io/instance, by which Argo CD can take an object
for its own, and prune it.
*/}}
{{- define "couchdb-cluster.selector" -}}
app.kubernetes.io/name: couchdb
couchdiscover/statefulset: {{ include "couchdb-cluster.name" . }}
{{- end }}

{{/* The labels of the chart, and the user's. Takes a list of the context and these labels. */}}
{{- define "couchdb-cluster.labels" -}}
{{- $own := include "couchdb-cluster.selector" (first .) | fromYaml }}
{{- merge $own (dict "app.kubernetes.io/instance" (first .).Release.Name) (last . | default dict) | toYaml }}
{{- end }}

{{/* The metadata of an object. Takes `chart` (the context), and optionally a `suffix` for the name and `annotations`. */}}
{{- define "couchdb-cluster.metadata" -}}
metadata:
  name: {{ include "couchdb-cluster.name" .chart }}{{ .suffix }}
  namespace: {{ .chart.Release.Namespace | quote }}
  labels:
    {{- include "couchdb-cluster.labels" (list .chart .chart.Values.labels) | nindent 4 }}
  {{- with merge (.annotations | default dict) (.chart.Values.annotations | default dict) }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}

{{/* Some of CouchDB's variables, from their Secrets. Takes a list of the context and their names. */}}
{{- define "couchdb-cluster.fromSecret" -}}
{{- $sources := include "couchdb-cluster.secretKeys" (first .) | fromJson }}
{{- range rest . }}
- name: {{ . }}
  valueFrom:
    secretKeyRef:
      name: {{ (get $sources .).name | quote }}
      key: {{ (get $sources .).key | quote }}
{{- end }}
{{- end }}

{{/*
The variables of couchdiscover, in the pods and in the Jobs. The former credentials are only for a change of the password,
and are in the Secret with the password.
*/}}
{{- define "couchdb-cluster.couchdiscoverEnv" -}}
{{- $secret := (include "couchdb-cluster.secretKeys" . | fromJson).COUCHDB_PASSWORD.name }}
{{- $env := list }}
{{- range list "COUCHDB_FORMER_USER" "COUCHDB_FORMER_PASSWORD" }}
{{- $env = append $env (dict "name" . "valueFrom" (dict "secretKeyRef" (dict "name" $secret "key" . "optional" true))) }}
{{- end }}
{{- concat $env (.Values.couchdiscover.env | default list) | toYaml }}
{{- end }}

{{/* The context for the templates of the chart couchdiscover, as JSON: its values, and those that follow from ours. */}}
{{- define "couchdb-cluster.hooks" -}}
{{- $name := include "couchdb-cluster.name" . }}
{{- $env := include "couchdb-cluster.couchdiscoverEnv" . | fromYamlArray }}
{{- with .Values.databases }}
{{- $env = append $env (dict "name" "COUCHDISCOVER_ENSURE_DB" "value" (join "," . | replace "$" "$$")) }}
{{- end }}
{{- $sources := include "couchdb-cluster.secretKeys" . | fromJson }}
{{- $secrets := .Values.couchdiscover.otherSecrets | default list }}
{{- range $sources }}
{{- $secrets = append $secrets .name }}
{{- end }}
{{- $values := mergeOverwrite (deepCopy .Values.couchdiscover) (dict
  "statefulset" $name
  "service" (printf "%s-nodes" $name)
  "secret" $sources.COUCHDB_PASSWORD.name
  "passwordKey" $sources.COUCHDB_PASSWORD.key
  "otherSecrets" (without $secrets $sources.COUCHDB_PASSWORD.name | uniq)
  "nodeSelector" (.Values.couchdiscover.nodeSelector | default .Values.nodeSelector | default dict)
  "tolerations" (.Values.couchdiscover.tolerations | default .Values.tolerations | default list)
  "env" $env
  "imagePullSecrets" (concat (.Values.imagePullSecrets | default list) (.Values.couchdiscover.imagePullSecrets | default list) | uniq)
) }}
{{- $release := dict "Name" .Release.Name "Namespace" .Release.Namespace }}
{{- $capabilities := dict "HelmVersion" (dict "GitCommit" .Capabilities.HelmVersion.GitCommit) }}
{{- dict "Values" $values "Release" $release "Capabilities" $capabilities | toJson }}
{{- end }}

{{/*
The ini file. With require_valid_user, CouchDB would refuse the readiness probe, so /_up stays open. A probe with the
administrator's password could lock the account.
*/}}
{{- define "couchdb-cluster.ini" -}}
{{- $config := deepCopy (.Values.config | default dict) }}
{{- $chttpd := $config.chttpd | default dict }}
{{- if eq (toString $chttpd.require_valid_user) "true" }}
{{- $_ := set $chttpd "require_valid_user_except_for_up" true }}
{{- end }}
{{- if include "couchdb-cluster.hasMetrics" . }}
{{- $_ := set $config "prometheus" (merge (dict "additional_port" true "bind_address" "any" "port" 17986) ($config.prometheus | default dict)) }}
{{- end }}
{{- if include "couchdb-cluster.uuid" . }}
{{- /* As in the hook's ConfigMap: if `_users` does not exist by then, CouchDB disables databases for each user. */}}
{{- $_ := set $config "couch_peruser" (merge ($config.couch_peruser | default dict) (dict "cluster_start_period" 60)) }}
{{- end }}
{{- range $section, $settings := $config }}
[{{ $section }}]
{{- range $key, $value := $settings }}
{{- if not (kindIs "invalid" $value) }}
{{ $key }} = {{ kindIs "string" $value | ternary $value (toJson $value) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes a list of defaults and the user's values. Each key of the user replaces the default, and null removes it. */}}
{{- define "couchdb-cluster.override" -}}
{{- $result := deepCopy (first .) }}
{{- range $key, $value := last . }}
{{- if kindIs "invalid" $value }}
{{- $_ := unset $result $key }}
{{- else }}
{{- $_ := set $result $key $value }}
{{- end }}
{{- end }}
{{- toYaml $result }}
{{- end }}

{{/* The resources of the containers copy-config and idle. */}}
{{- define "couchdb-cluster.initResources" -}}
{{- $own := .Values.initResources | default dict -}}
requests:
  {{- include "couchdb-cluster.override" (list (dict "cpu" "1m" "memory" "4Mi") $own.requests) | nindent 2 }}
limits:
  {{- include "couchdb-cluster.override" (list (dict "memory" "32Mi") $own.limits) | nindent 2 }}
{{- end }}

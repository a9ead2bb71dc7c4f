{{/*
The alias under which a parent chart includes this chart, in a form that Kubernetes allows in names, or "" if there is
none. Helm passes an alias as the chart's name.
*/}}
{{- define "couchdb-cluster.alias" -}}
{{- if not (or .Chart.IsRoot (eq .Chart.Name "couchdb-cluster")) }}
{{- .Chart.Name | lower | replace "_" "-" | trimAll "-" }}
{{- end }}
{{- end }}

{{/* The beginning of each object's name: `db` in the release db, or `db-orders` under the alias orders. */}}
{{- define "couchdb-cluster.prefix" -}}
{{- $prefix := list .Release.Name (include "couchdb-cluster.alias" .) | compact | join "-" }}
{{- if gt (len $prefix) 44 }}
{{- fail (printf "Kubernetes cannot create pods for the long name %s. Shorten it to at most 44 characters." $prefix) }}
{{- end }}
{{- $prefix }}
{{- end }}

{{/* The label that distinguishes the pods of two aliases, both CouchDB's and couchdiscover's. Without an alias, `{}`. */}}
{{- define "couchdb-cluster.aliasLabel" -}}
{{ with include "couchdb-cluster.alias" . }}couchdiscover/alias: {{ quote . }}{{ else }}{}{{ end }}
{{- end }}

{{/* An entry for `matchExpressions` that leaves out the pods of other aliases. */}}
{{- define "couchdb-cluster.sameAlias" -}}
{{- with include "couchdb-cluster.alias" . -}}
{key: couchdiscover/alias, operator: In, values: [{{ quote . }}]}
{{- else -}}
{key: couchdiscover/alias, operator: DoesNotExist}
{{- end }}
{{- end }}

{{/* The name of the StatefulSet, and of the Service for clients. */}}
{{- define "couchdb-cluster.name" -}}
{{ include "couchdb-cluster.prefix" . }}-couchdb
{{- end }}

{{/*
Returns JSON that maps each of CouchDB's secret variables to the `name` of its Secret and its `key`. An entry has
`isGenerated` if a hook has to generate the value, because the user's own Secret does not supply it.

The keys' defaults are repeated here because `helm upgrade --reuse-values` ignores defaults that a newer chart has added
to values.yaml. For the same reason, no other template may rely on such a default.
Helm does apply the new defaults of a dependency, which can change a release that was to stay as it is.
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

{{/* The UUID that the user has set in `config`, or "". If it is empty, a hook creates a ConfigMap with a random UUID. */}}
{{- define "couchdb-cluster.uuid" -}}
{{ (default dict (default dict .Values.config).couchdb).uuid | default "" }}
{{- end }}

{{/* "true" if the metrics port is on. */}}
{{- define "couchdb-cluster.hasMetrics" -}}
{{ if (.Values.metrics | default dict).clients }}true{{ end }}
{{- end }}

{{/*
The labels that select CouchDB's pods.

Kubernetes copies a StatefulSet's selector labels to its PVCs. We therefore leave out app.kubernetes.io/instance: Argo
CD can treat an object with that label as its own, and could then prune the PVCs.
*/}}
{{- define "couchdb-cluster.selector" -}}
app.kubernetes.io/name: couchdb
couchdiscover/statefulset: {{ include "couchdb-cluster.name" . }}
{{- end }}

{{/*
The chart's labels merged with the user's, which cannot override them. Takes a list: the context, and the user's labels.
*/}}
{{- define "couchdb-cluster.labels" -}}
{{- $own := include "couchdb-cluster.selector" (first .) | fromYaml }}
{{- $alias := include "couchdb-cluster.aliasLabel" (first .) | fromYaml }}
{{- merge $own $alias (dict "app.kubernetes.io/instance" (first .).Release.Name) (last . | default dict) | toYaml }}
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

{{/*
Entries for a container's `env` that read variables from their Secrets. Takes a list: the context, and then the names of
the variables.
*/}}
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
The environment variables that couchdiscover needs both in CouchDB's pods and in the Jobs.

COUCHDB_FORMER_USER and COUCHDB_FORMER_PASSWORD are the previous credentials, which are only needed during a password
rotation. They are therefore optional keys of the Secret that holds the current password. configmap.yaml explains the
cluster's state.
*/}}
{{- define "couchdb-cluster.couchdiscoverEnv" -}}
{{- $secret := (include "couchdb-cluster.secretKeys" . | fromJson).COUCHDB_PASSWORD.name }}
{{- $env := list }}
{{- range list "COUCHDB_FORMER_USER" "COUCHDB_FORMER_PASSWORD" }}
{{- $env = append $env (dict "name" . "valueFrom" (dict "secretKeyRef" (dict "name" $secret "key" . "optional" true))) }}
{{- end }}
{{- $state := printf "%s-state" (include "couchdb-cluster.name" .) }}
{{- $env = append $env (dict "name" "COUCHDISCOVER_STATE_CONFIG_MAP" "value" $state) }}
{{- if not (contains `"name":"COUCHDISCOVER_CLUSTER_STATE"` (toJson .Values.couchdiscover.env)) }}
{{- $source := dict "configMapKeyRef" (dict "name" $state "key" "cluster-state" "optional" true) }}
{{- $env = append $env (dict "name" "COUCHDISCOVER_CLUSTER_STATE" "valueFrom" $source) }}
{{- end }}
{{- concat $env (.Values.couchdiscover.env | default list) | toYaml }}
{{- end }}

{{/* A checksum of the StatefulSet's pod template, by which the drain hook knows whether an upgrade restarts the pods. */}}
{{- define "couchdb-cluster.podChecksum" -}}
{{- $context := set (omit . "IsForChecksum") "IsForChecksum" true }}
{{- (include (print .Template.BasePath "/statefulset.yaml") $context | fromYaml).spec.template | toJson | sha256sum }}
{{- end }}

{{/*
Builds the context (Values, Release and Capabilities) for the templates of the subchart couchdiscover, as JSON.

Helm can only pass fixed values to a subchart, but some of the values, such as the names of the StatefulSet and of the
Secret, have to be computed from ours. So we merge them in here, and include the subchart's templates ourselves.
*/}}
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
  "stateConfigMap" (printf "%s-state" $name)
  "secret" $sources.COUCHDB_PASSWORD.name
  "passwordKey" $sources.COUCHDB_PASSWORD.key
  "otherSecrets" (without $secrets $sources.COUCHDB_PASSWORD.name | uniq)
  "nodeSelector" (.Values.couchdiscover.nodeSelector | default .Values.nodeSelector | default dict)
  "tolerations" (.Values.couchdiscover.tolerations | default .Values.tolerations | default list)
  "podLabels" (include "couchdb-cluster.aliasLabel" . | fromYaml)
  "env" $env
  "imagePullSecrets" (concat (.Values.imagePullSecrets | default list) (.Values.couchdiscover.imagePullSecrets | default list) | uniq)
) }}
{{- $release := dict "Name" .Release.Name "Namespace" .Release.Namespace "Prefix" (include "couchdb-cluster.prefix" .) }}
{{- /*
The drain hook refuses to create our StatefulSet if its release has another one with CouchDB, because a changed alias
would replace that cluster with an empty one. It finds no such StatefulSet if we give it a made-up release name.
*/}}
{{- if .Values.besideOtherClusters }}
{{- $_ := set $release "NameForHooks" $name }}
{{- end }}
{{- $capabilities := dict "HelmVersion" (dict "GitCommit" .Capabilities.HelmVersion.GitCommit) }}
{{- dict "Values" $values "Release" $release "Capabilities" $capabilities | toJson }}
{{- end }}

{{/*
CouchDB's ini file: the user's `config`, plus the settings that the chart needs.

With require_valid_user, CouchDB would reject the readiness probe's anonymous request, so we exempt /_up. The probe does
not log in instead, because failed logins with the administrator's password could lock the account.
*/}}
{{- define "couchdb-cluster.ini" -}}
{{- $config := deepCopy (.Values.config | default dict) }}
{{- $chttpd := $config.chttpd | default dict }}
{{- if eq (toString $chttpd.require_valid_user) "true" }}
{{- $_ := set $chttpd "require_valid_user_except_for_up" true }}
{{- end }}
{{- /*
After 3.5, CouchDB would write to one copy after the other, and take the first conflict as final. A copy that is slightly
behind then refuses valid writes, and a silent node delays all of them. Older releases ignore the setting. It is here and
not in values.yaml, so that `--reuse-values` and `config: null` keep it.
*/}}
{{- $fabric := $config.fabric | default dict }}
{{- if kindIs "invalid" $fabric.serialize_worker_startup }}
{{- $_ := set $config "fabric" (set $fabric "serialize_worker_startup" false) }}
{{- end }}
{{- /* CouchDB's address "any" means only IPv4, whereas "::" means both. */}}
{{- if .Values.ipv6 }}
{{- $_ := set $config "chttpd" (merge $chttpd (dict "bind_address" "::")) }}
{{- end }}
{{- if include "couchdb-cluster.hasMetrics" . }}
{{- $address := .Values.ipv6 | default false | ternary "::" "any" }}
{{- $_ := set $config "prometheus" (merge (dict "additional_port" true "bind_address" $address "port" 17986) ($config.prometheus | default dict)) }}
{{- end }}
{{- if include "couchdb-cluster.uuid" . }}
{{- /*
couch_peruser disables per-user databases if `_users` does not exist when its start period ends, so we extend that
period. The ConfigMap that the hook creates contains this setting too, but is not used if the user sets a UUID.
*/}}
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

{{/*
Merges the user's values into defaults: each top-level key replaces the default, and null removes it. Takes a list: the
defaults, and the user's values.
*/}}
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

{{/* The resources of the container copy-config. */}}
{{- define "couchdb-cluster.initResources" -}}
{{- $own := .Values.initResources | default dict -}}
requests:
  {{- include "couchdb-cluster.override" (list (dict "cpu" "1m" "memory" "4Mi") $own.requests) | nindent 2 }}
limits:
  {{- include "couchdb-cluster.override" (list (dict "memory" "32Mi") $own.limits) | nindent 2 }}
{{- end }}

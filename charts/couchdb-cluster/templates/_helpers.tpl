{{/* The name of the StatefulSet, and of the Service for clients. */}}
{{- define "couchdb-cluster.name" -}}
{{- if gt (len .Release.Name) 44 }}
{{- fail "Kubernetes cannot create pods for such a long name. Use a release name of at most 44 characters." }}
{{- end -}}
{{ .Release.Name }}-couchdb
{{- end }}

{{- define "couchdb-cluster.secret" -}}
{{ .Values.existingSecret | default (include "couchdb-cluster.name" .) }}
{{- end }}

{{/*
Kubernetes copies these labels to the claims. So they lack app.kubernetes.io/instance, by which Argo CD can take an object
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

{{/* Variables from the keys of the same name in the Secret. Takes `chart`, `keys`, and optionally `optional`. */}}
{{- define "couchdb-cluster.fromSecret" -}}
{{- range .keys }}
- name: {{ . }}
  valueFrom:
    secretKeyRef:
      name: {{ include "couchdb-cluster.secret" $.chart | quote }}
      key: {{ . }}
      {{- if $.optional }}
      optional: true
      {{- end }}
{{- end }}
{{- end }}

{{/* The variables of couchdiscover, in the pods and in the Jobs. The former login is only for a change of the password. */}}
{{- define "couchdb-cluster.couchdiscoverEnv" -}}
{{ include "couchdb-cluster.fromSecret" (dict "chart" . "keys" (list "COUCHDB_FORMER_USER" "COUCHDB_FORMER_PASSWORD") "optional" true) | trim }}
{{- with .Values.couchdiscover.env }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The context for the templates of the chart couchdiscover, as JSON: its values, and those that follow from ours. */}}
{{- define "couchdb-cluster.hooks" -}}
{{- $name := include "couchdb-cluster.name" . }}
{{- $env := include "couchdb-cluster.couchdiscoverEnv" . | fromYamlArray }}
{{- with .Values.databases }}
{{- $env = append $env (dict "name" "COUCHDISCOVER_ENSURE_DB" "value" (join "," . | replace "$" "$$")) }}
{{- end }}
{{- $values := mergeOverwrite (deepCopy .Values.couchdiscover) (dict
  "statefulset" $name
  "service" (printf "%s-nodes" $name)
  "secret" (include "couchdb-cluster.secret" .)
  "passwordKey" "COUCHDB_PASSWORD"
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
{{- if ne (toString ($chttpd.port | default 5984)) "5984" }}
{{- fail "Invalid config.chttpd.port: the Services and the probes use port 5984. Remove this value." }}
{{- end }}
{{- if eq (toString $chttpd.require_valid_user) "true" }}
{{- if eq (toString $chttpd.require_valid_user_except_for_up) "false" }}
{{- fail "Invalid config.chttpd.require_valid_user_except_for_up: no pod would become Ready. Remove this value." }}
{{- end }}
{{- $_ := set $chttpd "require_valid_user_except_for_up" true }}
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

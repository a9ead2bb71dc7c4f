{{- /* Argo CD syncs only if an object other than a hook differs. So new values of the hooks change this one. */}}
{{- $checksum := (include "couchdb-cluster.hooks" . | fromJson).Values | toJson | sha256sum -}}
apiVersion: v1
kind: ConfigMap
{{ include "couchdb-cluster.metadata" (dict "chart" . "annotations" (dict "checksum/hooks" $checksum)) }}
data:
  chart.ini: {{ printf "%s\n" (include "couchdb-cluster.ini" . | trim) | toJson }}

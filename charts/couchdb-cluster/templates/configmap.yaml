{{- /*
Argo CD only syncs if an object other than a hook differs, so it would ignore new values that affect only the hooks. We
put a checksum of those values on this ConfigMap, so that changing them makes an ordinary object differ.
*/}}
{{- $hooks := include "couchdb-cluster.hooks" . | fromJson }}
{{- $checksum := list $hooks.Values $hooks.Release | toJson | sha256sum -}}
apiVersion: v1
kind: ConfigMap
{{ include "couchdb-cluster.metadata" (dict "chart" . "annotations" (dict "checksum/hooks" $checksum)) }}
data:
  chart.ini: {{ printf "%s\n" (include "couchdb-cluster.ini" . | trim) | toJson }}

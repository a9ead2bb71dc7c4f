{{- /*
This template renders nothing. It stops Helm with an explanation if a value would be silently ignored, or would do harm.
*/}}
{{- with omit .Values "couchdb" "couchdiscover" "global" }}
{{- fail (printf "These values would be ignored: %s. Move the values of the official chart under `couchdb:`." (keys . | sortAlpha | join ", ")) }}
{{- end }}

{{- range $section, $values := .Values.couchdb.couchdbConfig }}
{{- range $key, $value := $values }}
{{- if and (or (has $section (list "true" "false")) (has $key (list "true" "false"))) (not (kindIs "invalid" $value)) }}
{{- fail (printf "couchdb.couchdbConfig.%s.%s would be ignored. Helm reads keys such as n, y, no and on as false or true. Put the key in quotes, as in \"n\": 2." $section $key) }}
{{- end }}
{{- end }}
{{- end }}

{{- if .Values.couchdb.createAdminSecret }}
{{- fail "The official chart would render random secrets. Set couchdb.createAdminSecret=false, and name your Secret in couchdb.extraSecretName." }}
{{- end }}

{{- /* Helm replaces lists instead of merging them, so the user's own sidecars remove ours. */}}
{{- $reopen := dict }}
{{- range .Values.couchdb.sidecars }}
{{- if eq .name "reopen" }}
{{- $reopen = . }}
{{- end }}
{{- end }}
{{- if not $reopen }}
{{- fail "No node would leave maintenance mode. Copy the container reopen from values.yaml into your couchdb.sidecars." }}
{{- end }}
{{- if .Values.couchdb.livenessProbe.enabled }}
{{- fail "The liveness probe would kill a node that is catching up. Set couchdb.livenessProbe.enabled=false." }}
{{- end }}
{{- if not .Values.couchdb.serviceAccount.enabled }}
{{- fail "The container reopen could not read the StatefulSet. Set couchdb.serviceAccount.enabled=true." }}
{{- end }}

{{- if .Subcharts.couchdiscover }}
{{- $hooks := .Subcharts.couchdiscover }}
{{- if ne $reopen.image $hooks.Values.image }}
{{- fail (printf "The container reopen would use the image %s instead of %s. Name your image in this chart's own values.yaml, where both get it." $reopen.image $hooks.Values.image) }}
{{- end }}
{{- $name := include "couchdb.fullname" .Subcharts.couchdb }}
{{- if ne $name (include "couchdiscover.statefulset" $hooks) }}
{{- fail (printf "The hooks would not find the StatefulSet. Set couchdiscover.statefulset=%s." $name) }}
{{- end }}

{{- $secret := .Values.couchdb.extraSecretName | default $name }}
{{- if ne $secret (include "couchdiscover.secret" $hooks) }}
{{- fail (printf "The hooks could not read the password. Set couchdiscover.secret=%s." $secret) }}
{{- end }}
{{- end }}

{{- /*
Random values that stay the same in every upgrade, under the name and the keys that the official chart expects.

`lookup` finds nothing with `helm template`, which Argo CD uses. There, delete this file and create the Secret yourself.
*/}}
{{- $name := include "couchdiscover.secret" .Subcharts.couchdiscover }}
{{- $present := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  annotations:
    helm.sh/resource-policy: keep # like the volumes, it stays after `helm uninstall`
data:
  adminUsername: {{ $present.adminUsername | default (b64enc "admin") | quote }}
  {{- range list "adminPassword" "cookieAuthSecret" "erlangCookie" }}
  {{ . }}: {{ get $present . | default (randAlphaNum 40 | b64enc) | quote }}
  {{- end }}

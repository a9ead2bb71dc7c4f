{{- /* The hook creates the Secret once, under the name and the keys that the official chart expects, unless you have your own. */}}
{{- $couchdb := .Values.couchdb }}
{{- $credentials := dict }}
{{- if not $couchdb.extraSecretName }}
{{- $name := include "couchdb.fullname" .Subcharts.couchdb }}
{{- $credentials = dict
  "SECRET_NAME" $name
  "USER_KEY" ($couchdb.adminUsernameKey | default "adminUsername")
  "PASSWORD_KEY" ($couchdb.adminPasswordKey | default "adminPassword")
  "SESSION_SECRET_KEY" ($couchdb.cookieAuthSecretKey | default "cookieAuthSecret")
  "COOKIE_KEY" ($couchdb.erlangCookieKey | default "erlangCookie")
  "CLAIM_PREFIX" (printf "database-storage-%s" $name)
}}
{{- end }}

{{- /* Tells couchdiscover's hook the coming size and release, so that it can drain before Helm removes pods. */}}
{{- with .Subcharts.couchdiscover }}
{{ include "couchdiscover.before" (dict
  "chart" .
  "replicas" $couchdb.clusterSize
  "couchdbVersion" $couchdb.image.tag
  "credentials" $credentials
) }}
{{- end }}

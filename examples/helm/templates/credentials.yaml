{{- /*
Unless you name your own Secret in extraSecretName, a hook creates one once, with the name and the keys that the
official chart expects.
*/}}
{{- $couchdb := .Values.couchdb }}
{{- if and .Subcharts.couchdiscover (not $couchdb.extraSecretName) }}
{{- $name := include "couchdb.fullname" .Subcharts.couchdb }}
{{ include "couchdiscover.credentials" (dict "chart" .Subcharts.couchdiscover "variables" (dict
  "SECRET_NAME" $name
  "USER_KEY" ($couchdb.adminUsernameKey | default "adminUsername")
  "PASSWORD_KEY" ($couchdb.adminPasswordKey | default "adminPassword")
  "SESSION_SECRET_KEY" ($couchdb.cookieAuthSecretKey | default "cookieAuthSecret")
  "COOKIE_KEY" ($couchdb.erlangCookieKey | default "erlangCookie")
  "CLAIM_PREFIX" (printf "database-storage-%s" $name)
)) }}
{{- end }}

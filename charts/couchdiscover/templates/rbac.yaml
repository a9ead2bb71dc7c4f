{{ include "couchdiscover.rbac" (dict "chart" . "name" (include "couchdiscover.name" .)) }}

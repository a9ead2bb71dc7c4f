{{- /*
Forms the cluster, adds new nodes, and removes drained ones. The cluster's state does not follow from .Release.IsUpgrade:
after a failed installation, the next try is an upgrade.
*/}}
{{- $name := include "couchdiscover.name" . }}
{{- $args := list "scale" "--phase=after"
  (ternary "--rebalance" "--no-rebalance" (default false .Values.rebalance))
  (printf "--cluster-state=%s" .Values.clusterState)
}}
{{- $events := "post-install,post-upgrade,post-rollback" -}}
{{ include "couchdiscover.hook" (dict "chart" . "name" (printf "%s-after" $name) "account" $name "events" $events "args" $args) }}

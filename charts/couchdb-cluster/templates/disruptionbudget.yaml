# By default, each shard has three copies, so databases stay available as long as only one pod stops at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "couchdb-cluster.metadata" (dict "chart" .) }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "couchdb-cluster.selector" . | nindent 6 }}

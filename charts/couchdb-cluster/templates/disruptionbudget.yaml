# Databases have three copies. They stay available if only one pod stops at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "couchdb-cluster.metadata" (dict "chart" .) }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "couchdb-cluster.selector" . | nindent 6 }}

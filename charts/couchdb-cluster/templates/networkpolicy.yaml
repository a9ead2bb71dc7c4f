{{- if .Values.networkPolicy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "couchdb-cluster.metadata" (dict "chart" .) }}
spec:
  podSelector:
    matchLabels:
      {{- include "couchdb-cluster.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Only CouchDB's pods may reach the Erlang ports, because anyone who can reach them and knows the Erlang cookie
    # controls the node.
    - ports:
        - port: 4369
        - port: 5984
        - port: 9100
      from:
        - podSelector:
            matchLabels:
              {{- include "couchdb-cluster.selector" . | nindent 14 }}
    - ports:
        - port: 5984
        {{- range .Values.extraPorts }}
        - port: {{ .containerPort }}
          protocol: {{ .protocol | default "TCP" }}
        {{- end }}
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: couchdiscover
            matchExpressions:
              - {{ include "couchdb-cluster.sameAlias" . }}
        {{- with .Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- if include "couchdb-cluster.hasMetrics" . }}
    - ports:
        - port: 17986
      from:
        {{- toYaml .Values.metrics.clients | nindent 8 }}
    {{- end }}
{{- end }}

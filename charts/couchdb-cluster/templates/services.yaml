# The Service for applications, which only routes to Ready pods.
apiVersion: v1
kind: Service
{{- $service := .Values.service | default dict }}
{{ include "couchdb-cluster.metadata" (dict "chart" . "annotations" $service.annotations) }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  {{- range $key := list "externalTrafficPolicy" "loadBalancerClass" "loadBalancerIP" "loadBalancerSourceRanges" }}
  {{- with get $service $key }}
  {{ $key }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "couchdb-cluster.selector" . | nindent 4 }}
  ports:
    - name: couchdb
      port: 5984
      {{- with $service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
    {{- range .Values.extraPorts }}
    - name: {{ .name | quote }}
      port: {{ .containerPort }}
      protocol: {{ .protocol | default "TCP" }}
    {{- end }}
---
# The headless Service gives each pod the DNS name by which the other nodes reach it. It also publishes pods that are
# not Ready, because nodes must find each other while they are still starting.
apiVersion: v1
kind: Service
{{ include "couchdb-cluster.metadata" (dict "chart" . "suffix" "-nodes") }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "couchdb-cluster.selector" . | nindent 4 }}
  ports:
    - name: couchdb
      port: 5984
    - name: epmd
      port: 4369
    - name: erlang
      port: 9100

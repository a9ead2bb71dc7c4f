# For applications. It only leads to Ready pods.
apiVersion: v1
kind: Service
{{- $service := .Values.service | default dict }}
{{ include "couchdb-cluster.metadata" (dict "chart" . "annotations" $service.annotations) }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  selector:
    {{- include "couchdb-cluster.selector" . | nindent 4 }}
  ports:
    - name: couchdb
      port: 5984
    {{- range .Values.extraPorts }}
    - name: {{ .name | quote }}
      port: {{ .containerPort }}
      protocol: {{ .protocol | default "TCP" }}
    {{- end }}
---
# Gives each pod a DNS name, also before it is Ready. The nodes reach each other by these names.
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

{{- $name := include "couchdb.fullname" . }}
{{- $secret := .Values.extraSecretName | default $name }}
{{- $labels := dict "app" "couchdb" "release" .Release.Name | toJson }}
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {{ $labels }}, ports: [{name: couchdb, port: 5984}]}
---
apiVersion: v1
kind: Service
metadata: {name: {{ .Values.fullnameOverride | default .Release.Name }}-svc-couchdb}
spec: {selector: {{ $labels }}, ports: [{port: 5984}]}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ $name }}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $name }}}
data:
  chart.ini: |
    {{- range $section, $settings := .Values.couchdbConfig }}
    [{{ $section }}]
    {{- range $key, $value := $settings }}
    {{ $key }} = {{ $value }}
    {{- end }}
    {{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name }}}
spec:
  replicas: {{ .Values.clusterSize }}
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  selector: {matchLabels: {{ $labels }}}
  persistentVolumeClaimRetentionPolicy: {{ omit .Values.persistentVolumeClaimRetentionPolicy "enabled" | toJson }}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      serviceAccountName: {{ include "couchdb.serviceAccount" . }}
      securityContext: {{ toJson .Values.podSecurityContext }}
      initContainers: # as root, the image's entrypoint fails on a file that it cannot change
        - name: init-copy
          image: "{{ .Values.image.repository | default "couchdb" }}:{{ .Values.image.tag }}"
          command: [cp, /config/chart.ini, /copy/]
          securityContext: {{ toJson .Values.containerSecurityContext }}
          resources: {{ toJson .Values.resources }}
          volumeMounts: [{name: config, mountPath: /config}, {name: copy, mountPath: /copy}]
      containers:
        - name: couchdb
          image: "{{ .Values.image.repository | default "couchdb" }}:{{ .Values.image.tag }}"
          env:
            {{- range $variable, $key := dict "USER" "adminUsername" "PASSWORD" "adminPassword" "SECRET" "cookieAuthSecret" "ERLANG_COOKIE" "erlangCookie" }}
            - {name: COUCHDB_{{ $variable }}, valueFrom: {secretKeyRef: {name: {{ $secret }}, key: {{ $key }}}}}
            {{- end }}
            - {name: ERL_FLAGS, value: "-name couchdb -noshell {{ .Values.erlangFlags.noshell }}"}
          readinessProbe: {httpGet: {path: /_up, port: 5984}, periodSeconds: 2, timeoutSeconds: 5}
          securityContext: {{ toJson .Values.containerSecurityContext }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: database-storage, mountPath: /opt/couchdb/data}
            - {name: copy, mountPath: /opt/couchdb/etc/default.d/20-chart.ini, subPath: chart.ini}
        {{- range .Values.sidecars }}
        - {{ toJson . }}
        {{- end }}
      volumes: [{name: config, configMap: {name: {{ $name }}}}, {name: copy, emptyDir: {}}]
  volumeClaimTemplates:
    - metadata: {name: database-storage}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
{{- if .Values.createAdminSecret }}
---
apiVersion: v1
kind: Secret
metadata: {name: {{ $name }}}
stringData: {adminUsername: admin, adminPassword: only-a-test, cookieAuthSecret: sessions, erlangCookie: cookie}
{{- end }}

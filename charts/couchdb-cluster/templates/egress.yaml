{{- /*
Allows the outgoing traffic that CouchDB and couchdiscover need, for a namespace that denies it by default.

We render the same rules twice. Helm creates ordinary objects only after the pre-install and pre-upgrade hooks have run,
so the Jobs of those hooks need a policy that is itself a hook. That policy cannot also cover CouchDB's pods, because
Helm deletes it during each upgrade.
*/}}
{{- $egress := .Values.networkPolicy.egress | default dict }}
{{- $hook := dict
  "helm.sh/hook" "pre-install,pre-upgrade,pre-rollback"
  "helm.sh/hook-weight" "-4"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded"
}}
{{- if $egress.enabled }}
{{- range list
  (dict "suffix" "-egress" "names" (list "couchdb" "couchdiscover"))
  (dict "suffix" "-hooks" "names" (list "couchdiscover") "annotations" $hook)
}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "couchdb-cluster.metadata" (dict "chart" $ "suffix" .suffix "annotations" .annotations) }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: {{ $.Release.Name | quote }}
    matchExpressions: # the pods of a parent chart have the same instance
      - key: app.kubernetes.io/name
        operator: In
        values: {{ toJson .names }}
      - {{ include "couchdb-cluster.sameAlias" $ }}
  policyTypes: [Egress]
  egress:
    - ports:
        - port: 4369
        - port: 5984
        - port: 9100
      to:
        - podSelector:
            matchLabels:
              {{- include "couchdb-cluster.selector" $ | nindent 14 }}
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
    {{- $anyApi := list (dict "ports" (list (dict "port" 443) (dict "port" 6443))) }}
    {{- concat ($egress.kubernetesApi | default $anyApi) ($egress.extraRules | default list) | toYaml | nindent 4 }}
{{- end }}
{{- end }}

# Three nodes. A controller such as External Secrets fills the Secret, and Prometheus reads the metrics.
# docs/how-to/helm.md#a-secret-from-external-secrets shows how to apply an ExternalSecret early enough.
existingSecret: from-vault
secretKeys:
  user: login
  password: password
  sessionSecret: sessions
  erlangCookie: cookie

metrics:
  clients:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring

storage:
  annotations:
    backup.example.org/schedule: daily

# One node for a notes app that syncs from browsers and phones. Create its Secret first:
#   kubectl create secret generic notes-admin --from-env-file /dev/stdin <<<"
#     username=admin
#     password=$(openssl rand -hex 24)"
# To get three nodes later, change only `replicas`.
replicas: 1

existingSecret: notes-admin
secretKeys:
  user: username
  password: password
  sessionSecret: "" # the hook generates these two
  erlangCookie: ""

databases: [notes]

config:
  chttpd:
    require_valid_user: true
    enable_cors: true
  cors:
    origins: https://notes.example.org
    credentials: true

ingress:
  enabled: true
  className: nginx
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: 100m # with the default of 1m, a larger sync gets 413 and stores nothing
  hosts:
    - host: db.example.org
      paths:
        - path: /
          pathType: Prefix
  tls:
    - secretName: db-tls
      hosts: [db.example.org]

networkPolicy:
  clients:
    - podSelector: {}
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: ingress-nginx

# Lets the original's pods read a database from the clone, with the clone's password. The Erlang ports stay
# closed, so the two cannot become one cluster. See docs/how-to/restore.md#one-database-was-deleted-by-mistake.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: allow-copy
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: couchdb
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 5984
      from:
        - namespaceSelector: {} # CouchDB's pods in any namespace
          podSelector:
            matchLabels:
              app.kubernetes.io/name: couchdb

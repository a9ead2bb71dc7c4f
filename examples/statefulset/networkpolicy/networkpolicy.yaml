# Limits which pods can connect. Works only if the cluster's network plugin enforces NetworkPolicies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: couchdb
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: couchdb
  policyTypes: [Ingress]
  ingress:
    # Port 5984 is open to CouchDB's pods (couchdiscover runs there), to Jobs of couchdiscover, and to
    # applications with this label.
    - ports:
        - port: 5984
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: couchdb
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: couchdiscover
        - podSelector:
            matchLabels:
              couchdb-client: "true"
    # The Erlang ports are open only to CouchDB's pods, because anyone who can reach them and has the
    # cookie controls the node.
    - ports:
        - port: 4369
        - port: 9100
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: couchdb

# Apply this FIRST, before any pod of the restored StatefulSet starts. If a clone has the original's
# cookie and can resolve its names, the nodes connect, and both become one cluster within seconds. This
# policy blocks all connections to other namespaces except DNS, so replications cannot reach their
# targets either. The pods cannot reach the Kubernetes API, which a member does not need. To add a pod, or to
# refill a lost volume, run `couchdiscover run` on your machine or in a Job.
#
# The policy works only if the cluster's network plugin enforces NetworkPolicies, including egress. So
# also use another COUCHDB_ERLANG_COOKIE in the Secret couchdb-admin.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: couchdb
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: couchdb
  policyTypes: [Ingress, Egress]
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
    - ports:
        - port: 4369
        - port: 9100
      from:
        - podSelector: # a podSelector alone only selects pods of this namespace
            matchLabels:
              app.kubernetes.io/name: couchdb
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: couchdb
    - ports: # DNS
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
---
# couchdiscover accepts no connections.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: couchdiscover
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: couchdiscover
  policyTypes: [Ingress]

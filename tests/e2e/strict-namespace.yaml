# The rules of a company's namespace, besides the standard "restricted". examples/values/strict.yaml meets them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny-all}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: client-of-the-tests}
spec: {podSelector: {matchLabels: {couchdb-client: "true"}}, policyTypes: [Egress], egress: [{}]}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: quota}
spec:
  hard: {requests.cpu: "2", requests.memory: 2Gi, limits.cpu: "16", limits.memory: 6Gi}
---
apiVersion: v1
kind: LimitRange
metadata: {name: limits}
spec:
  limits: [{type: Container, min: {cpu: 10m, memory: 16Mi}, maxLimitRequestRatio: {memory: "4"}}]

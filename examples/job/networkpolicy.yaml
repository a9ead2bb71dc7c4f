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

# For a namespace that denies all traffic, with a quota on requests and limits, and a LimitRange with minimums of 10m and
# 16Mi and a memory ratio of 4. tests/e2e/strict-namespace.yaml has these rules.
resources:
  requests: {cpu: 250m, memory: 256Mi}
  limits: {cpu: "2", memory: 1Gi}
initResources:
  requests: {cpu: 10m, memory: 16Mi}
  limits: {cpu: 200m, memory: 32Mi}
couchdiscover:
  resources:
    requests: {cpu: 50m, memory: 48Mi}
    limits: {cpu: "1", memory: 128Mi}
  moveResources: # for the drain and join hooks, which take their CPU from `resources` above
    requests: {memory: 128Mi}
    limits: {memory: 512Mi}

networkPolicy:
  egress:
    enabled: true
    # Without kubernetesApi, ports 443 and 6443 of all addresses are allowed.
    # kubernetesApi: [{to: [{ipBlock: {cidr: 192.0.2.1/32}}], ports: [{port: 6443}]}]
    # extraRules: [{to: [{ipBlock: {cidr: 198.51.100.7/32}}], ports: [{port: 6984}]}] # the target of a replication

# README.md has the commands. An unknown key is an error.

# The number of nodes. Change only this to scale up or down.
replicas: 3

# The official image of CouchDB 3.3 or newer, or one that is built from it.
image: docker.io/library/couchdb:3.5.2.1
imagePullPolicy: IfNotPresent
imagePullSecrets: [] # also for couchdiscover's image

# One claim for each pod. Kubernetes refuses to change these later: see "Larger volumes" in README.md.
storage:
  size: 10Gi
  className: "" # the default StorageClass

# CouchDB's container, for a small cluster. Adjust them.
resources:
  requests:
    cpu: 250m
    memory: 256Mi
  limits:
    memory: 1Gi

# A Secret with the keys COUCHDB_USER, COUCHDB_PASSWORD, COUCHDB_SECRET and COUCHDB_ERLANG_COOKIE. Without it, a hook
# creates the Secret RELEASE-couchdb once.
existingSecret: ""

# Databases to create. The chart never deletes one.
databases: []

# CouchDB's ini settings by section. A change restarts the pods one by one. For example:
#   config:
#     chttpd:
#       require_valid_user: true
config: {}

# More variables for CouchDB's container.
env: []

# By default, pods are spread over zones and machines where there are several. Your own topologySpreadConstraints or
# podAntiAffinity replace the default of the same kind.
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""

# For the StatefulSet, the Services, the ConfigMap, the disruption budget and the NetworkPolicy.
labels: {}
annotations: {}
# For CouchDB's pods.
podLabels: {}
podAnnotations: {}

# Only the nodes can reach the Erlang ports. Port 5984 is open to couchdiscover, and to these peers of a NetworkPolicy.
networkPolicy:
  enabled: true
  clients:
    - podSelector: {} # all pods in this namespace

# The hooks and the CronJob: ../couchdiscover/values.yaml explains all values. The initContainer also uses image,
# imagePullPolicy, clusterState, env and resources, so a change of these restarts the pods.
couchdiscover:
  # image: IMAGE
  rebalance: true # gives new nodes their share of the data
  cronJob:
    enabled: false
  includedByParent: true # do not change

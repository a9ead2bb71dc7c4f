# README.md has the commands. An unknown key is an error.

# The number of nodes. Change only this to scale up or down.
replicas: 3

# The official image of CouchDB 3.3 or newer, or one that is built from it.
image: docker.io/library/couchdb:3.5.2.1
imagePullPolicy: IfNotPresent
imagePullSecrets: [] # also for couchdiscover's image

# One PVC for each pod. Kubernetes refuses to change these later: see "Larger volumes" in README.md.
storage:
  size: 10Gi
  className: "" # the default StorageClass
  annotations: {} # for the PVCs

# CouchDB's container, for a small cluster. Adjust them.
resources:
  requests:
    cpu: 250m
    memory: 256Mi
  limits:
    memory: 1Gi

# Your own Secret, which the chart never changes. Without it, a hook creates the Secret RELEASE-couchdb once.
existingSecret: ""
# The keys in existingSecret. With "", the hook generates that value once, in the Secret RELEASE-couchdb.
secretKeys:
  user: COUCHDB_USER
  password: COUCHDB_PASSWORD
  sessionSecret: COUCHDB_SECRET
  erlangCookie: COUCHDB_ERLANG_COOKIE

# Databases to create. The chart never deletes one.
databases: []

# CouchDB's ini settings by section. A change restarts the pods one by one. For example:
#   config:
#     chttpd:
#       require_valid_user: true
config: {}

# More variables for CouchDB's container.
env: []
# More volumes for the pods, and their mounts in CouchDB's container.
extraVolumes: []
extraVolumeMounts: []
# More objects for the release. They may contain templates, such as {{ .Release.Name }}. To keep a template for another
# tool, write it as {{ `{{ .password }}` }}.
extraObjects: []

# The Service for clients. Any other type than ClusterIP, and an Ingress, need networkPolicy.clients.
service:
  type: ClusterIP
  annotations: {}
ingress:
  enabled: false
  className: ""
  annotations: {}
  hosts: [] # for example: [{host: db.example.org, paths: [{path: /, pathType: Prefix}]}]
  tls: [] # for example: [{secretName: db-tls, hosts: [db.example.org]}]

# The peers of a NetworkPolicy that may read CouchDB's metrics on port 17986, which needs no password. Without any, the port
# is off. Turning it on or off restarts the pods.
metrics:
  clients: []

# By default, pods are spread over zones and Kubernetes nodes where there are several. Your own topologySpreadConstraints or
# podAntiAffinity replace the default of the same kind. The Jobs follow nodeSelector and tolerations, unless
# `couchdiscover` has its own.
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""

# For the StatefulSet, the Services, the Ingress, the ConfigMap, the disruption budget and the NetworkPolicy.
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
    enabled: false # it then exists, but is suspended
  includedByParent: true # do not change

# The defaults fit the official CouchDB chart in the same release. README.md says what the hooks do.

image: localhost/couchdiscover:1.0.0
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The StatefulSet that runs CouchDB. Default: RELEASE-couchdb.
statefulset: ""
# Its headless Service. Default: the name of the StatefulSet.
service: ""
# The Secret with CouchDB's administrator. couchdiscover finds the keys in CouchDB's container. Default: the name of the
# StatefulSet.
secret: ""
# The key of the password in this Secret. Only the notes use it.
passwordKey: adminPassword
# More objects that couchdiscover may read, if CouchDB's container takes its variables from them.
otherSecrets: []
configMaps: []

# Whether to give new nodes their share of the data. It also adds copies to databases that have fewer than `[cluster] n`.
# Data that has only grown unevenly is left to `couchdiscover rebalance`.
rebalance: false
# Whether a drained pod that an upgrade keeps stays drained. Otherwise keeping the old size takes back a scale-down that
# has failed halfway.
keepDrains: false
# Two ways past a refusal of the drain hook. Set them for one upgrade only: `--reuse-values` would keep them.
# Lets new pods start with old volumes. Keep clients away until these pods have joined.
reuseClaims: false
# Pods that a scale-down removes without reading them, unless they are connected members. Their data is left behind.
removeUnread: []
# `existing` never forms a new cluster, which would hide the loss of all volumes. Set it after the first installation.
clusterState: auto
# A hook gives up after this time without progress. Helm's own --timeout limits how long Helm waits for the hook.
timeout: 5m
# More variables for couchdiscover, such as COUCHDISCOVER_ENSURE_DB. docs/reference/options.md lists them.
env: []

# Makes the shared settings the same again after a CouchDB container has restarted between two upgrades. If it is not
# enabled, the CronJob is suspended, and serves as a template: see "Run it by hand" in README.md.
cronJob:
  enabled: false
  schedule: "*/10 * * * *"

# For each container of couchdiscover. Enough to check 100,000 databases, and to move 20,000.
resources:
  requests:
    cpu: 50m
    memory: 48Mi
  limits:
    memory: 128Mi
# For the drain and join hooks, which move data. This is merged into `resources`, and wins where both set a number. Moves need 45 MiB,
# and 4 MiB for each 1,000 databases. For 100,000: {requests: {memory: 128Mi}, limits: {memory: 512Mi}}.
# The parent chart sets the default, because a dependency's new default would also change upgrades with `--reuse-values`.
moveResources: {}

podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}

# These meet the pod security standard "restricted". The image has the user 65532.
podSecurityContext:
  runAsNonRoot: true
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# For a parent chart that computes some of these values, as ../couchdb-cluster does. This chart then renders nothing by
# itself, and the parent includes the template couchdiscover.objects.
includedByParent: false

# The defaults fit the official CouchDB chart in the same release. docs/how-to/existing-cluster.md shows how to use it.
# Such paths are in https://github.com/your.account/couchdiscover.
# Leave new defaults, such as that of moveResources, to the parent chart: a new default in a dependency would also affect
# upgrades with `--reuse-values`.

# The image of couchdiscover, and how it is pulled. See docs/how-to/install.md#build-the-images.
image: localhost/couchdiscover:1.1.0
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The StatefulSet that runs CouchDB. Empty means RELEASE-couchdb.
statefulset: ""
# The StatefulSet's headless Service. Empty means the name of the StatefulSet.
service: ""
# The Secret with the credentials of CouchDB's administrator. By default, it is named like the StatefulSet.
# couchdiscover reads the same keys as CouchDB's container.
secret: ""
# The key of the password in this Secret. It is only used in the notes that Helm prints.
passwordKey: adminPassword
# More objects that couchdiscover may read, if CouchDB's container takes its variables from them.
otherSecrets: []
configMaps: []

# Whether to give new nodes their share of the data. It also adds copies to databases that have fewer than `[cluster] n`.
# To even out later growth, run the command `couchdiscover rebalance` yourself.
rebalance: false
# Lets the drain and join hooks copy large shard files instead of their documents, which is many times faster. For that,
# their Roles get `pods/exec` for the StatefulSet's pods with the numbers 0 to 99, so they can run any command there. See
# docs/how-to/moving-data.md#copy-files.
copyFiles: false
# A failed scale-down can leave pods drained. By default, an upgrade that keeps those pods cancels their drain. Set this
# to true if they should stay drained.
keepDrains: false
# Allows a scale-up onto the outdated PVCs of earlier pods. Keep clients away until the pods have joined, or writes can
# be lost. The chart couchdb-cluster does not need this. Unset it afterwards, because `--reuse-values` would keep it.
reuseClaims: false
# Pods that a scale-down may remove without reading them, for example because they will never start again.
# Documents that only these pods store are left behind. A pod that is connected to the cluster is drained as usual.
# Set this for one upgrade only.
removeUnread: []
# `auto` may form a new cluster. Set `existing` once yours exists, so that lost volumes never start a second one. The
# chart couchdb-cluster does that by itself.
clusterState: auto
# A hook gives up after this time without progress. Helm's own --timeout limits how long Helm waits for the hook.
timeout: 5m
# More variables for couchdiscover, such as COUCHDISCOVER_ENSURE_DB. See docs/reference/options.md.
env: []

# The CronJob repairs settings that differ between the nodes after a restart. If it is not enabled, it only serves as a
# template for manual runs: see docs/how-to/install.md#in-a-job.
cronJob:
  enabled: false
  schedule: "*/10 * * * *"

# The resources of each container of couchdiscover. They are enough to check 100,000 databases, and to move 20,000.
resources:
  requests:
    cpu: 50m
    memory: 48Mi
  limits:
    memory: 128Mi
# The resources of the drain and join hooks, which move data. They are merged into `resources`, and take precedence
# where both set a number. For 100,000 databases, use {requests: {memory: 128Mi}, limits: {memory: 512Mi}}.
moveResources: {}

# For the pods of the hooks and the CronJob.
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

# An example for those who have a parent chart: see step 4 in ../../docs/how-to/existing-cluster.md. For a new cluster, use
# ../../charts/couchdb-cluster.

couchdiscover:
  rebalance: true # gives new nodes their share of the data
  # For the drain and join hooks, which move data: enough for 100,000 databases. This is merged into couchdiscover.resources, and wins
  # where both set a number.
  moveResources:
    requests:
      memory: 128Mi
    limits:
      memory: 512Mi

# Values of the official chart, version 4.6.2.
couchdb:
  # Change only this number to scale up or down.
  clusterSize: 3

  # No volume is ever deleted for you. After a scale-down, delete the PVCs that the drain hook names. It refuses to
  # scale up onto them: this chart's probe would give such a pod clients before it is a member.
  persistentVolumeClaimRetentionPolicy:
    enabled: true
    whenScaled: Retain
    whenDeleted: Retain
  persistentVolume: # without this, the data is lost with the pod
    enabled: true
    size: 10Gi

  couchdbConfig:
    # couchdb:
    #   uuid: required. Use the output of `openssl rand -hex 16`, and never change it.
    couch_peruser:
      cluster_start_period: 60 # if `_users` does not exist by then, CouchDB disables databases for each user

  # The chart's own Secret gets a new password at every upgrade. Name yours in extraSecretName, or
  # templates/credentials.yaml creates one.
  createAdminSecret: false

  image:
    tag: 3.5.2.1
  initImage:
    tag: 1.37.0 # the chart's default tag can change
    pullPolicy: IfNotPresent

  erlangFlags:
    # Adds `+Q 65536` to ERL_FLAGS. Otherwise Erlang's memory at the start grows with the container runtime's limit of
    # open files. The chart writes each entry as `-KEY VALUE`, and -noshell changes nothing.
    noshell: +Q 65536

  resources: # for a small cluster; adjust them
    requests:
      cpu: 250m
      memory: 256Mi
    limits:
      memory: 1Gi

  # On a busy machine, the defaults kill CouchDB before it has started, and while a drain restarts it.
  livenessProbe:
    initialDelaySeconds: 60
    timeoutSeconds: 5
    failureThreshold: 12
  readinessProbe:
    periodSeconds: 5
    timeoutSeconds: 5

  podDisruptionBudget:
    enabled: true
    maxUnavailable: 1

  # These settings meet the pod security standard "restricted". The root file system must be writable, because the
  # official image writes below /opt/couchdb when it starts.
  podSecurityContext:
    runAsNonRoot: true
    runAsUser: 5984
    runAsGroup: 5984
    fsGroup: 5984
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      type: RuntimeDefault
  containerSecurityContext:
    allowPrivilegeEscalation: false
    capabilities:
      drop: [ALL]

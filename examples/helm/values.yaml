# An example for those who have a parent chart: see docs/how-to/existing-cluster.md. For a new cluster, use
# ../../charts/couchdb-cluster.

couchdiscover:
  image: &image localhost/couchdiscover:1.1.0 # change it here, so that the container `reopen` below gets it too
  rebalance: true # gives new nodes their share of the data
  # The drain and join hooks, which run before and after an upgrade, need more memory because they move data. This is
  # enough for 100,000 databases. It is merged into couchdiscover.resources, and takes precedence where both set a
  # number.
  moveResources:
    requests:
      memory: 128Mi
    limits:
      memory: 512Mi

# Values of the official chart, version 4.6.2.
couchdb:
  # Change only this number to scale up or down.
  clusterSize: 3

  # No volume is ever deleted for you. After a scale-down, run `couchdiscover volume prune`. The drain hook refuses
  # to scale up onto old PVCs, because the official chart cannot declare that its pods are Ready only as members.
  persistentVolumeClaimRetentionPolicy:
    enabled: true
    whenScaled: Retain
    whenDeleted: Retain
  persistentVolume: # without this, the data is lost with the pod
    enabled: true
    size: 10Gi

  couchdbConfig:
    couchdb:
      # uuid: required. Use the output of `openssl rand -hex 16`, and never change it.
      maintenance_mode: true # so that nobody reads the outdated or empty copies of a starting node
    couchdiscover:
      maintenance: start # allows couchdiscover to end that mode
    couch_peruser:
      cluster_start_period: 60 # seconds; if `_users` does not exist by then, CouchDB disables per-user databases
    fabric:
      serialize_worker_startup: false # otherwise releases after 3.5 refuse valid writes with 409 while a copy is behind

  # The official chart would generate a new password for its own Secret at every upgrade. Instead, name your Secret in
  # extraSecretName, or let templates/credentials.yaml create one.
  createAdminSecret: false

  image:
    tag: 3.5.4
  initImage:
    tag: 1.37.0 # the chart's default tag can change
    pullPolicy: IfNotPresent

  erlangFlags:
    # Adds `+Q 65536` to ERL_FLAGS, because Erlang's memory at startup otherwise grows with the container runtime's
    # limit of open files. The chart can only write flags as `-KEY VALUE`, so we attach ours to -noshell, which changes
    # nothing.
    noshell: +Q 65536

  resources: # for a small cluster; adjust them
    requests:
      cpu: 250m
      memory: 256Mi
    limits:
      memory: 1Gi

  # Executes `couchdiscover run` whenever CouchDB has started, which opens the node once it has caught up. The official
  # chart cannot pass the Secret's name to a sidecar, so it reads the credentials through the Kubernetes API.
  sidecars:
    - name: reopen
      image: *image
      command: [/opt/couchdiscover/bin/python3, -m, couchdiscover.reopen]
      env:
        - name: DATA # where it deletes the files of interrupted compactions
          value: /data
      volumeMounts:
        - name: database-storage
          mountPath: /data
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      resources:
        requests:
          cpu: 50m
          memory: 48Mi
        limits:
          memory: 128Mi

  # The chart's liveness probe fails in maintenance mode, so it would kill a node that is catching up.
  livenessProbe:
    enabled: false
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

# Values that turn the release `db` of the official chart into a release of couchdb-cluster, keeping its volumes,
# password, UUID and address. They restore the official chart's defaults where ours would lock out or slow down a client.
# Follow ../../docs/how-to/migrate.md. Each comment names the value of the official chart to copy.
replicas: 3 # clusterSize
image: couchdb:3.5.0 # image.repository and image.tag. Keep your version for now, and upgrade it later
storage: # only for the PVCs of pods that you add later
  size: 10Gi # persistentVolume.size
  className: "" # persistentVolume.storageClass

existingSecret: couchdb-admin # the copy that the guide makes, or your own Secret from extraSecretName
secretKeys:
  user: adminUsername # adminUsernameKey
  password: adminPassword # adminPasswordKey
  sessionSecret: cookieAuthSecret # cookieAuthSecretKey
  erlangCookie: erlangCookie # erlangCookieKey

config: # couchdbConfig, but without couchdb.single_node, cluster.n = 1 and cluster.seedlist
  couchdb:
    uuid: replace-with-your-own

resources: # resources
  limits:
    memory: null # removes our default of 1Gi, because the official chart sets no limit

networkPolicy:
  clients: # everybody, as in the official chart. With IPv6, add {ipBlock: {cidr: "::/0"}}
    - namespaceSelector: {}
    - ipBlock: {cidr: 0.0.0.0/0}

ingress:
  enabled: false # ingress.enabled. Also copy ingress.className, ingress.annotations and ingress.tls
  hosts:
    - host: chart-example.local # one entry for each of ingress.hosts
      paths: [{path: /, pathType: Prefix}] # ingress.path

podLabels: # the official chart's own, by which your NetworkPolicies and monitors may select the pods. Add `labels`
  app: couchdb
  release: db

# The official chart's Service for clients, so that they can keep their address. Ours is called db-couchdb.
extraObjects:
  - apiVersion: v1
    kind: Service
    metadata:
      name: "{{ .Release.Name }}-svc-couchdb"
      labels: {app: couchdb, release: "{{ .Release.Name }}"} # add service.labels
      annotations: {} # service.annotations
    spec:
      type: ClusterIP # service.type
      selector:
        couchdiscover/statefulset: "{{ .Release.Name }}-couchdb"
      ports: # add service.extraPorts
        - name: couchdb
          port: 5984 # service.externalPort
          targetPort: 5984

# Values that turn the release `db` of the official chart into a release of couchdb-cluster, keeping its volumes,
# password and UUID. Follow "Existing volumes" in ../../charts/couchdb-cluster/README.md.
replicas: 3 # as many as `clusterSize`

existingSecret: couchdb-admin # the copy of step 1
secretKeys:
  user: adminUsername
  password: adminPassword
  sessionSecret: cookieAuthSecret
  erlangCookie: erlangCookie

config:
  couchdb:
    uuid: replace-with-your-own # couchdbConfig.couchdb.uuid of the official chart

# Also copy your `image`, the size and class of the volumes, and your other settings from `couchdbConfig`.

# Three nodes for a tool that runs no Helm hooks, such as Pulumi, Tanka with `noHooks`, or `helm template --no-hooks`.
# Nothing drains a pod there: read docs/how-to/gitops.md#what-runs-no-hooks before you change `replicas`.

# No hook will generate credentials, so this Secret must contain COUCHDB_USER, COUCHDB_PASSWORD, COUCHDB_SECRET and
# COUCHDB_ERLANG_COOKIE.
existingSecret: couchdb-admin

config:
  couchdb:
    uuid: replace-with-your-own # the output of `openssl rand -hex 16`. Never change it

databases: [orders]

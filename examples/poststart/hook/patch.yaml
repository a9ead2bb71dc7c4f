# Changes ../../statefulset/couchdb.yaml, so that `couchdiscover run` is a postStart hook of CouchDB's container.

# The pods start one after the other, so the first node already runs when the others join. Kubernetes refuses
# to change this for an existing StatefulSet. Prefer Parallel for a new one: see
# docs/reference/limits.md#ordered-ready.
- op: replace
  path: /spec/podManagementPolicy
  value: OrderedReady

# The official image and couchdiscover (target "couchdb" of the Containerfile).
#
# Keep the initContainer in any case, because it makes the kubelet publish the pod's address before the hook
# runs. Otherwise network plugins that use status.podIP (OpenShift SDN, Calico; kubernetes #85966) drop the
# pod's traffic, and the hook waits until its timeout.
- op: replace
  path: /spec/template/spec/containers/0/image
  value: localhost/couchdiscover/couchdb:1.1.0-couchdb3.5.4
- op: replace
  path: /spec/template/spec/initContainers/0/image
  value: localhost/couchdiscover/couchdb:1.1.0-couchdb3.5.4

# A hook that hangs would prevent the pod from being deleted, so `timeout` stops it. Catching up can take
# longer, so the hook never fails, which would make Kubernetes kill CouchDB. The node then stays closed, and
# `reopen` continues. The output goes to the pod's log, because Kubernetes would discard it.
- op: add
  path: /spec/template/spec/containers/0/lifecycle
  value:
    postStart:
      exec:
        command:
          - /bin/sh
          - -c
          - >-
            timeout --kill-after=5 130
            couchdiscover run --timeout=2m --termination-log=/dev/null
            >/proc/1/fd/1 2>&1 || true

# The hook needs the token, so CouchDB can read it too.
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value:
    name: kubernetes-api
    mountPath: /var/run/secrets/kubernetes.io/serviceaccount
    readOnly: true

# The previous credentials, which are only needed during a rotation: see docs/how-to/rotation.md.
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: COUCHDB_FORMER_USER
    valueFrom:
      secretKeyRef: {name: couchdb-admin, key: COUCHDB_FORMER_USER, optional: true}
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: COUCHDB_FORMER_PASSWORD
    valueFrom:
      secretKeyRef: {name: couchdb-admin, key: COUCHDB_FORMER_PASSWORD, optional: true}

# Changes ../statefulset/couchdb.yaml, so that `couchdiscover run` is an initContainer. The pod then stays in
# the status Init until its node is verified, and `reopen` only acts if CouchDB alone restarts.

# CouchDB becomes a native sidecar: an initContainer that keeps running. As an ordinary container, it would
# start after couchdiscover.
- op: move
  from: /spec/template/spec/containers/0
  path: /spec/template/spec/initContainers/-
- op: add
  path: /spec/template/spec/initContainers/1/restartPolicy
  value: Always

# couchdiscover follows, with the image and the variables of `reopen`. It needs no options. If it fails,
# Kubernetes runs it again, while CouchDB keeps running.
- op: copy
  from: /spec/template/spec/containers/0
  path: /spec/template/spec/initContainers/-
- op: replace
  path: /spec/template/spec/initContainers/2/name
  value: couchdiscover
- op: remove
  path: /spec/template/spec/initContainers/2/command
- op: replace
  path: /spec/template/spec/initContainers/2/volumeMounts
  value:
    - name: kubernetes-api
      mountPath: /var/run/secrets/kubernetes.io/serviceaccount
      readOnly: true

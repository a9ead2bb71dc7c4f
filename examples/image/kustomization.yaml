# The only place to name your own images. The kustomizations of the examples include it.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
images:
  - name: ghcr.io/couchdiscover/couchdiscover
    newName: ghcr.io/couchdiscover/couchdiscover # replace this name and the tag
    newTag: 1.0.0
  - name: ghcr.io/couchdiscover/couchdb # only for ../poststart/
    newName: ghcr.io/couchdiscover/couchdb
    newTag: 1.0.0-couchdb3.5.2.1

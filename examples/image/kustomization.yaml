# The only place to name your own images. The kustomizations of the examples include it.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
images:
  - name: localhost/couchdiscover
    newName: localhost/couchdiscover # replace this name and the tag
    newTag: 1.1.0
  - name: localhost/couchdiscover/couchdb # only for ../poststart/
    newName: localhost/couchdiscover/couchdb
    newTag: 1.1.0-couchdb3.5.4

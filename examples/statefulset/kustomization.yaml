# The StatefulSet and its Services, without couchdiscover. ../job/ and ../restore/ add a Job to it.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - couchdb.yaml

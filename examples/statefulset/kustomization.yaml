# The StatefulSet and its Services, which ../initcontainer/, ../job/, ../poststart/ and ../restore/ share.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - rbac.yaml
  - couchdb.yaml
components:
  - ../image

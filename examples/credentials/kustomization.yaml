# The folders with a StatefulSet include this one.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - credentials.yaml
components:
  - ../image

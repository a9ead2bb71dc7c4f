# The pods' NetworkPolicy. It is a folder of its own, because ../../restore/ needs a stricter one.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - networkpolicy.yaml

# Runs the Job again, as couchdiscover-again, as often as you like:
#
#   kubectl replace --force -k examples/job/again
#
# With --cluster-state=existing, couchdiscover never forms a new cluster: if all volumes are lost, it stops
# with exit code 6.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
nameSuffix: -again
resources:
  - ../couchdiscover
patches:
  - target:
      kind: Job
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/args/-
        value: --cluster-state=existing

# The Job and its permissions. Run `kubectl apply -k .` in the StatefulSet's namespace.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - job.yaml
components:
  - ../../image

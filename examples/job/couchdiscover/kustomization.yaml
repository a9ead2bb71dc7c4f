# The Job and its permissions. Run `kubectl apply -k .` in the StatefulSet's namespace.
# Before you repeat that, delete the Job couchdiscover: a finished Job does not run again.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - job.yaml
components:
  - ../../image

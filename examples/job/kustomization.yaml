# Run `kubectl apply -k .` in the namespace of the cluster.
# Before you repeat that, delete the Job couchdiscover: a finished Job does not run again.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  # Creates the Secret and the ConfigMap unless they exist. Remove this line if a controller creates
  # them.
  - ../credentials
  - ../statefulset
  - ../statefulset/networkpolicy
  - couchdiscover # if you already have a StatefulSet, apply only this folder
  - networkpolicy.yaml

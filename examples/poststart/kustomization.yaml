# Run `kubectl apply -k .` in the namespace of the cluster.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  # Creates the Secret and the ConfigMap unless they exist. Remove this line if a controller creates
  # them.
  - ../credentials
  - ../statefulset
  - ../statefulset/networkpolicy
components: # in this order, because ../image must also rename the hook's image
  - hook
  - ../image

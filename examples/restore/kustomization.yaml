# A clone from snapshots. Follow docs/how-to/restore.md#restore-under-another-name.
# snapshots.yaml is not listed here, because it belongs in the original's namespace.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
sortOptions: # kubectl warns of this setting, but follows it
  order: fifo # the NetworkPolicy must exist before the first pod starts
resources:
  - networkpolicy.yaml
  # Creates the Secret and the ConfigMap unless they exist. If this cluster replaces the original, create
  # the ConfigMap first, with the original's UUID. Then replications continue from their checkpoints.
  - ../credentials
  - import.yaml
  - volumes.yaml
  - ../statefulset
  - couchdiscover.yaml
components:
  - ../image

# A clone from snapshots. Follow docs/how-to/restore.md#restore-under-another-name.
# The PVCs must exist first: `couchdiscover volume restore` creates them. snapshots.yaml is not listed here,
# because it belongs in the original's namespace, and allow-copy.yaml is only for copying a database back.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
sortOptions: # kubectl warns of this setting, but follows it
  order: fifo # the NetworkPolicy must exist before the first pod starts
resources:
  - networkpolicy.yaml
  # Creates the Secret and the ConfigMap unless they exist.
  - ../credentials
  - import.yaml
  - ../statefulset
  - couchdiscover.yaml
components:
  - ../image

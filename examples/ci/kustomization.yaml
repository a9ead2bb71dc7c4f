# The smoke test. workflow.yaml applies it.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - check.yaml
components:
  - ../image

name: Bug
description: couchdiscover did something wrong, or its output is wrong
labels: [bug]
body:
  - type: textarea
    id: what
    attributes:
      label: What happened? What did you expect?
    validations:
      required: true
  - type: textarea
    id: output
    attributes:
      label: The log and the result
      description: >-
        The complete output with `--log-level=DEBUG --output=json`. It contains no passwords, but it contains
        names of nodes and databases, and addresses. Replace them if they are confidential.
      render: text
    validations:
      required: true
  - type: input
    id: versions
    attributes:
      label: Versions
      description: "`couchdiscover --version`, CouchDB, Kubernetes, and how CouchDB is deployed"
      placeholder: couchdiscover 1.1.0, CouchDB 3.5.4 by the official chart 4.6.2, Kubernetes 1.35
    validations:
      required: true
  - type: dropdown
    id: shape
    attributes:
      label: How couchdiscover runs
      options: [Job, CronJob, initContainer, postStart hook, From outside the cluster, Other]
    validations:
      required: true
  - type: textarea
    id: manifests
    attributes:
      label: The StatefulSet and its Services
      description: >-
        The output of `kubectl get statefulset,service -o yaml`. Do not add Secrets.
      render: yaml

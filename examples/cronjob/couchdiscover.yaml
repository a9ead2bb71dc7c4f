# A CronJob that keeps shared settings identical on all nodes of the StatefulSet "couchdb". Use it in
# addition to another example. It needs Kubernetes 1.29 or newer.
#
# Use it if CouchDB's container can restart without couchdiscover running afterwards, because a session from
# one node can then fail on the others: see docs/how-to/manifests.md#after-a-restart. The CronJob never forms
# a cluster, so apply it once the cluster exists.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: couchdiscover-cronjob
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: couchdiscover-cronjob
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [couchdb]
    verbs: [get]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices] # cannot be limited by name, because Kubernetes generates the names
    verbs: [list]
  - apiGroups: [""]
    resources: [services] # to report a missing or wrong Service
    resourceNames: [couchdb]
    verbs: [get]
  - apiGroups: [""]
    resources: [persistentvolumeclaims] # to fail while they are being deleted
    verbs: [list]
  # couchdiscover does not read Secrets, because the Job's `env` has the credentials. If you remove
  # `env`, couchdiscover takes them from CouchDB's container, and needs this permission:
  # - apiGroups: [""]
  #   resources: [secrets]
  #   resourceNames: [couchdb-admin]
  #   verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: couchdiscover-cronjob
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: couchdiscover-cronjob
subjects:
  - kind: ServiceAccount
    name: couchdiscover-cronjob
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: couchdiscover
  labels:
    app.kubernetes.io/name: couchdiscover
spec:
  schedule: "*/10 * * * *"
  concurrencyPolicy: Forbid # one run at a time is enough
  startingDeadlineSeconds: 300
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 0 # the next run is the retry
      activeDeadlineSeconds: 86400 # one day, because couchdiscover waits until lost shard copies are rebuilt
      podFailurePolicy:
        rules:
          - action: Ignore # an eviction does not count as a failure
            onPodConditions:
              - type: DisruptionTarget
                status: "True"
          # A rule with FailJob is not needed: without retries, every failure ends the Job.
      template:
        metadata:
          labels:
            app.kubernetes.io/name: couchdiscover # the NetworkPolicy allows pods with this label
        spec:
          restartPolicy: Never # podFailurePolicy requires this
          serviceAccountName: couchdiscover-cronjob
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: couchdiscover
              image: localhost/couchdiscover:1.1.0
              # In a Job, you must name the StatefulSet. With --cluster-state=existing, couchdiscover
              # never forms a new cluster: if all volumes are lost, it stops with exit code 6.
              args: [run, --statefulset=couchdb, --cluster-state=existing, --timeout=3m]
              env:
                - name: COUCHDB_USER
                  valueFrom:
                    secretKeyRef:
                      name: couchdb-admin
                      key: COUCHDB_USER
                - name: COUCHDB_PASSWORD
                  valueFrom:
                    secretKeyRef:
                      name: couchdb-admin
                      key: COUCHDB_PASSWORD
                # The previous credentials, which are only needed during a rotation: see
                # docs/how-to/rotation.md.
                - name: COUCHDB_FORMER_USER
                  valueFrom:
                    secretKeyRef: {name: couchdb-admin, key: COUCHDB_FORMER_USER, optional: true}
                - name: COUCHDB_FORMER_PASSWORD
                  valueFrom:
                    secretKeyRef: {name: couchdb-admin, key: COUCHDB_FORMER_PASSWORD, optional: true}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              resources: # measured: 40 MiB for up to 20 nodes, and under 80 MiB with 100,000 databases
                requests:
                  cpu: 50m
                  memory: 48Mi
                limits:
                  memory: 128Mi

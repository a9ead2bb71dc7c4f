# A Job for the official chart. It replaces the chart's own Job (autoSetup), which finishes the cluster
# even if nodes have not joined yet. Kubernetes 1.29 or newer.
#
# The chart calls the StatefulSet RELEASE-couchdb. This file is for the release "couchdb". Apply it when
# you install the release. After you increase clusterSize, run it again with these commands. With
# --cluster-state=existing, couchdiscover never forms a new cluster: if all volumes are lost, it stops
# with exit code 6.
#
#   kubectl delete job couchdiscover --ignore-not-found
#   sed 's/args: \[run,/& --cluster-state=existing,/' couchdiscover.yaml | kubectl apply -f -
apiVersion: v1
kind: ServiceAccount
metadata:
  name: couchdiscover-helm
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: couchdiscover-helm
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [couchdb-couchdb]
    verbs: [get]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices] # their names are not known in advance
    verbs: [list]
  - apiGroups: [""]
    resources: [services] # to report a missing or wrong Service
    resourceNames: [couchdb-couchdb]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: couchdiscover-helm
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: couchdiscover-helm
subjects:
  - kind: ServiceAccount
    name: couchdiscover-helm
---
apiVersion: batch/v1
kind: Job
metadata:
  name: couchdiscover
  labels:
    app.kubernetes.io/name: couchdiscover
spec:
  backoffLimit: 3
  # A day. If a pod lost its volume, couchdiscover waits until its copies are filled again. This can take
  # longer than --timeout.
  activeDeadlineSeconds: 86400
  ttlSecondsAfterFinished: 86400 # keeps the log for a day
  podFailurePolicy:
    rules:
      - action: Ignore # an eviction does not count as a failure
        onPodConditions:
          - type: DisruptionTarget
            status: "True"
      - action: FailJob # with these exit codes, a retry does not help
        onExitCodes:
          containerName: couchdiscover
          operator: In
          values: [2, 3, 5, 6]
  template:
    metadata:
      labels:
        app.kubernetes.io/name: couchdiscover # the NetworkPolicy allows pods with this label
    spec:
      restartPolicy: Never # podFailurePolicy requires this, and each try keeps its log
      serviceAccountName: couchdiscover-helm
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: couchdiscover
          image: ghcr.io/couchdiscover/couchdiscover:1.0.0
          # In a Job, you must name the StatefulSet.
          args: [run, --statefulset=couchdb-couchdb, --timeout=5m]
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

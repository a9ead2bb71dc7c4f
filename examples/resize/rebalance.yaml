# A Job that moves data to new nodes after a scale-up. Kubernetes 1.29 or newer.
#
# First wait until the new nodes have joined the cluster. With ../job/, run its Job again.
#
#   kubectl delete job couchdiscover-rebalance --ignore-not-found
#   kubectl apply -f rights.yaml -f rebalance.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: couchdiscover-rebalance
  labels:
    app.kubernetes.io/name: couchdiscover
spec:
  backoffLimit: 10 # a retry continues the work
  podFailurePolicy:
    rules:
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
      restartPolicy: Never # podFailurePolicy requires this
      serviceAccountName: couchdiscover-resize
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: couchdiscover
          image: ghcr.io/couchdiscover/couchdiscover:1.0.0
          args: [rebalance, --statefulset=couchdb]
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
          resources: # measured: 40 MiB, and 4 MiB more for each 1,000 databases. Enough for 20,000
            requests:
              cpu: 50m
              memory: 48Mi
            limits:
              memory: 128Mi

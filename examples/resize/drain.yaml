# A Job that moves all data off the pods that a scale-down to 3 will remove. Kubernetes 1.29 or newer.
#
#   kubectl delete job couchdiscover-drain --ignore-not-found   # an old result proves nothing
#   kubectl apply -f rights.yaml -f drain.yaml
#   kubectl wait --for=condition=complete --timeout=24h job/couchdiscover-drain &&
#   kubectl scale statefulset couchdb --replicas 3
#   kubectl wait --for=delete pod/couchdb-3 pod/couchdb-4
#
# Then run couchdiscover's Job again. With ../initcontainer/ or ../poststart/, delete a pod instead: it runs
# couchdiscover when it starts again. This removes the old members.
apiVersion: batch/v1
kind: Job
metadata:
  name: couchdiscover-drain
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
          args: [drain, --statefulset=couchdb, --replicas=3]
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

# An application that starts only when CouchDB can serve it. Kubernetes 1.29 or newer.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
  labels:
    app.kubernetes.io/name: app
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: app
  template:
    metadata:
      labels:
        app.kubernetes.io/name: app
        couchdb-client: "true" # CouchDB's NetworkPolicy allows pods with this label
    spec:
      serviceAccountName: app
      automountServiceAccountToken: false # only couchdiscover gets the token, see below
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        - name: wait-for-couchdb
          image: localhost/couchdiscover:1.1.0
          # This command changes nothing. It waits until the system databases can be read, and you can add
          # your own databases with --ensure-db. A node that is down only causes a warning, so it does not
          # keep the application from starting.
          args: [check, --for=serving, --wait, --statefulset=couchdb, --timeout=10m]
          # Only an administrator can read the list of members. The application below does not need these
          # credentials.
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
          resources:
            requests:
              cpu: 50m
              memory: 48Mi
            limits:
              memory: 128Mi
          volumeMounts:
            - name: kubernetes-api
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
      containers:
        - name: app
          image: registry.k8s.io/pause:3.10.1 # replace this with your application
          env:
            - name: COUCHDB_URL # this Service only routes to Ready pods
              value: http://couchdb-http:5984
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 1m
              memory: 2Mi
            limits:
              memory: 16Mi
      volumes:
        # The same files as with automountServiceAccountToken, but only for couchdiscover.
        - name: kubernetes-api
          projected:
            sources:
              - serviceAccountToken:
                  path: token
                  expirationSeconds: 3607
              - configMap:
                  name: kube-root-ca.crt
                  items:
                    - key: ca.crt
                      path: ca.crt
              - downwardAPI:
                  items:
                    - path: namespace
                      fieldRef:
                        fieldPath: metadata.namespace

# The CouchDB StatefulSet of all examples. It needs Kubernetes 1.29 or newer.
#
# CouchDB always starts in maintenance mode, so that nobody reads its outdated or empty shard copies. The
# container `reopen` opens the node once it has joined and caught up: see
# docs/design.md#a-node-starts-closed.
#
# The pods need a Secret and a ConfigMap, which ../credentials/ creates: see
# docs/how-to/manifests.md#passwords-and-secrets.
apiVersion: v1
kind: Service
metadata:
  name: couchdb
  labels:
    app.kubernetes.io/name: couchdb
spec:
  # A headless Service gives each pod a DNS name. The nodes use these names to reach each other.
  clusterIP: None
  # Without this, a pod has no DNS name until it is Ready, and starting nodes cannot find each other.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: couchdb
  ports:
    - name: couchdb
      port: 5984
    - name: epmd
      port: 4369
    - name: erlang
      port: 9100
---
# This Service is for applications. Unlike the headless Service, it only routes to Ready pods.
apiVersion: v1
kind: Service
metadata:
  name: couchdb-http
  labels:
    app.kubernetes.io/name: couchdb
spec:
  selector:
    app.kubernetes.io/name: couchdb
  ports:
    - name: couchdb
      port: 5984
---
# By default, each shard has three copies, so databases stay available as long as only one pod stops at a
# time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: couchdb
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: couchdb
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: couchdb-settings
  labels:
    app.kubernetes.io/name: couchdb
data:
  settings.ini: |
    ; After 3.5, CouchDB would write to one copy after the other, so that a copy which is slightly behind
    ; refuses valid writes with 409. Older releases ignore this setting.
    [fabric]
    serialize_worker_startup = false
  # The settings whose values CouchDB masks in its log. Its own list lacks the session secret.
  conceal.config: |
    [{config, [{sensitive, #{"admins" => all, "jwt_keys" => all, "replicator" => ["password"],
      "nouveau" => ["ssl_password"], "chttpd_auth" => ["secret"], "couch_httpd_auth" => ["secret"]}}]}].
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: couchdb
  annotations:
    # Declares that these pods only become Ready once they are members of the cluster. Clients therefore
    # cannot reach a pod that returns with an outdated volume before it has joined, so `couchdiscover
    # scale` may reuse old PVCs.
    couchdiscover/ready-only-as-member: "true"
  labels:
    app.kubernetes.io/name: couchdb
spec:
  serviceName: couchdb
  replicas: 3
  # With OrderedReady, the first pod could not wait for the others after an outage: see
  # docs/reference/limits.md#ordered-ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: couchdb
  template:
    metadata:
      labels:
        app.kubernetes.io/name: couchdb
      annotations:
        kubectl.kubernetes.io/default-container: couchdb # for kubectl logs and exec
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: local-config
    spec:
      serviceAccountName: couchdb
      # Only couchdiscover gets the token (see below), because CouchDB does not use the Kubernetes API.
      automountServiceAccountToken: false
      # Gives CouchDB time to finish requests when the pod stops.
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints: # spreads the pods, and so the shard copies, over Kubernetes nodes
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: couchdb
      securityContext:
        runAsNonRoot: true
        runAsUser: 5984 # the user couchdb of the official image
        runAsGroup: 5984
        fsGroup: 5984 # lets CouchDB write to the volume, whoever created it
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        - name: prepare # checks the pod and its volume, and makes CouchDB start closed
          image: docker.io/library/couchdb:3.5.4 # always the same as CouchDB's
          command:
            - sh
            - -c
            - |
              # Generated from charts/couchdb-cluster/files.
              # Refuses a copy of a pod, as from `kubectl debug --copy-to`, because it mounts the same volume. The StatefulSet labels
              # each of its pods with the pod's name, and a copy has either no such label or that of the original.
              if [ "$POD" != "$POD_IN_LABEL" ]; then
                echo "$POD is a copy of a pod. A second CouchDB on the same volume would lose data." \
                  "Delete this pod, and see docs/how-to/troubleshooting.md#look-into-a-pod." >&2
                exit 1
              fi

              # Refuses a volume on which CouchDB would fail, or start as an empty node. $VOLUME is the whole volume, $DATA the part that
              # CouchDB gets, and $FOLDER the database_dir below that.
              refuse() { echo "$*" >&2; exit 1; }
              has_data() { [ -e "$1/_dbs.couch" ] || ls -d "$1"/shards/????????-???????? >/dev/null 2>&1; }
              find_data() { # prints a file or folder that only CouchDB's data has. Hidden folders can be snapshots
                find "$VOLUME" -mindepth 1 -name '.*' -prune -o \
                  \( -name _dbs.couch -o -path '*/shards/????????-????????' \) -print -quit 2>/dev/null
              }

              folder=$DATA${FOLDER%/}
              if ! has_data "$folder" && found=$(find_data || true) && [ -n "$found" ]; then
                place=${found%/_dbs.couch}
                place=${place%/shards/????????-????????}
                place=${place#"$VOLUME"}
                sub_path=${place%"${FOLDER%/}"}
                fix="Set the subPath of CouchDB's mount to \"${sub_path#/}\""
                [ "$sub_path${FOLDER%/}" = "$place" ] || fix="$fix, remove database_dir"
                refuse "The volume has CouchDB's data in the folder \"${place:-/}\", so this node would start empty." \
                  "Have you changed a value? $fix, and then delete this pod." \
                  "If you have moved this pod's files aside on purpose, rename their folder so that it begins with a dot."
              fi

              [ -e "$folder" ] || folder=$DATA
              for path in "$folder" "$folder/_dbs.couch" "$folder/shards"; do
                [ -w "$path" ] || [ ! -e "$path" ] ||
                  refuse "User $(id -u) cannot write to the volume. Kubernetes applies no fsGroup to some kinds, such as hostPath." \
                    "Run chown -R $(id -u):$(id -g) on its folder, or set the pod's securityContext."
              done

              # `run` creates this file on each node that writes xxHash checksums. CouchDB 3.3 takes such files for damaged ones.
              if [ -e "$folder/couchdiscover-xxhash.couch" ] && ls -d /opt/couchdb/lib/couch-3.[0-3].* >/dev/null 2>&1; then
                refuse "CouchDB 3.3 would empty the files that a newer release has written to this volume." \
                  "Change back to the newer image, and then delete this pod."
              fi

              # On a full disk, CouchDB can still serve the files that it has, and `volume replace` may need to read them. So we only
              # refuse a volume without data, on which CouchDB would crash.
              export LC_ALL=C
              failure=$( { head -c 4096 /dev/zero >"$folder/.write-test"; } 2>&1 || true)
              rm -f "$folder/.write-test"
              case $failure in *"No space left"* | *"quota exceeded"*)
                full="The disk of $POD is full, so its node cannot store the writes that it has missed."
                full="$full Follow docs/how-to/volumes.md#a-disk-is-full."
                [ -e "$folder/_dbs.couch" ] || refuse "$full"
                echo "$full"
                ;;
              esac

              # CouchDB would resume an interrupted compaction, and so bring back the documents that are purged before it ends. A file
              # that ends with .compact must stay, because it can be the finished result.
              find "$folder/shards" -type f \( -name '*.couch.compact.data' -o -name '*.couch.compact.meta' \) -delete 2>/dev/null || true

              # A copy of this volume in another namespace still lists the original's nodes as members, and with a copy of the Secret
              # it would join them. So the volume records where it has been used, and Erlang resolves the pods of each other place to
              # addresses that nobody can connect to.
              places=$DATA/.couchdiscover-places
              here=
              while read -r _ full short; do
                [ "$short" != "$POD" ] || here="${POD%-*} ${full#"$POD"}"
              done </etc/hosts
              : >"$LOCAL_D/inetrc"
              if [ -n "$here" ]; then
                grep -qsxF "$here" "$places" || echo "$here" >>"$places" || true # the disk can be full
                grep -svxF "$here" "$places" | while read -r name domain; do
                  hosts=$(for ordinal in $(seq 0 99); do printf '"%s",' "$name-$ordinal$domain"; done)
                  printf '{host, %s, [%s]}.\n' '{255,255,255,255}' "${hosts%,}" '{65282,0,0,0,0,0,0,1}' "${hosts%,}"
                  echo '{lookup, [file, native]}.'
                done >"$LOCAL_D/inetrc"
              fi

              # Makes CouchDB start in maintenance mode, because peers would read its outdated or empty copies at once. The second
              # setting allows couchdiscover to end the mode, so the file stays empty if a mode of the user has survived a reboot.
              touch "$LOCAL_D/docker.ini" # CouchDB saves settings in the last file, which must not be ours
              : >"$LOCAL_D/00-start-closed.ini"
              grep -Eq '^maintenance_mode *= *(true|nolb)' "$LOCAL_D"/*.ini ||
                printf '%s\n' '[couchdb]' 'maintenance_mode = true' '[couchdiscover]' 'maintenance = start' >"$LOCAL_D/00-start-closed.ini"
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IN_LABEL
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['statefulset.kubernetes.io/pod-name']"}}
            - name: LOCAL_D
              value: /local.d
            - name: VOLUME
              value: /volume
            - name: DATA
              value: /opt/couchdb/data
            - name: FOLDER # such as /db, if you set `database_dir = ./data/db`
              value: ""
          terminationMessagePolicy: FallbackToLogsOnError # for `kubectl describe pod`
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 1m
              memory: 4Mi
            limits:
              memory: 32Mi
          volumeMounts:
            - name: local-config
              mountPath: /local.d
            - name: data
              mountPath: /volume
            - name: data # if CouchDB's mount has a subPath, add it here
              mountPath: /opt/couchdb/data
      containers:
        - name: couchdb
          image: docker.io/library/couchdb:3.5.4
          ports:
            - name: couchdb
              containerPort: 5984
            - name: epmd
              containerPort: 4369
            - name: erlang
              containerPort: 9100
          # Do not use envFrom here, because couchdiscover would have to read the whole Secret to find
          # CouchDB's settings.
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
            # CouchDB signs session cookies with this secret. Without it, each node creates its own secret
            # at every start, so a session from one node fails on the others.
            - name: COUCHDB_SECRET
              valueFrom:
                secretKeyRef:
                  name: couchdb-admin
                  key: COUCHDB_SECRET
            # Nodes only connect if they have the same Erlang cookie. Keep it secret, because anyone who
            # knows it and can reach the Erlang ports controls the nodes.
            - name: COUCHDB_ERLANG_COOKIE
              valueFrom:
                secretKeyRef:
                  name: couchdb-admin
                  key: COUCHDB_ERLANG_COOKIE
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: ERL_INETRC # `prepare` writes this file
              value: /opt/couchdb/etc/local.d/inetrc
            # +Q caps Erlang's table of ports. Without it, Erlang's memory at startup grows with the
            # container runtime's limit of open files.
            - name: ERL_FLAGS
              value: +Q 65536 -config /opt/couchdb/etc/conceal.config
            # The node name is couchdb@NODENAME. It must never change, because each database's shard map
            # lists the nodes by name, and all nodes must be able to resolve it. If your cluster domain is
            # not cluster.local, replace it here.
            - name: NODENAME
              value: $(POD_NAME).couchdb.$(POD_NAMESPACE).svc.cluster.local
          # A startupProbe would delay couchdiscover until CouchDB has booted, so we have none.
          readinessProbe: # decides whether the pod is Ready; fails in maintenance mode
            httpGet:
              path: /_up
              port: couchdb
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe: # not /_up, because maintenance mode must not restart CouchDB
            tcpSocket:
              port: couchdb
            initialDelaySeconds: 200 # with the failures below, CouchDB has five minutes to boot
            periodSeconds: 20
            timeoutSeconds: 5
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            # No readOnlyRootFilesystem, because the official image writes NODENAME and the Erlang
            # cookie below /opt/couchdb when it starts.
            capabilities:
              drop: [ALL]
          resources: # for a small cluster; adjust them
            requests:
              cpu: 250m
              memory: 256Mi
            limits:
              memory: 1Gi
          volumeMounts:
            - name: data
              mountPath: /opt/couchdb/data
            - name: local-config
              mountPath: /opt/couchdb/etc/local.d
            # All nodes need the same UUID at every start. Replications find their checkpoints by an ID
            # that depends on the UUID, so with another UUID they start from the beginning.
            - name: uuid
              mountPath: /opt/couchdb/etc/default.d/20-uuid.ini
              subPath: uuid.ini
              readOnly: true
            - name: settings
              mountPath: /opt/couchdb/etc/default.d/25-settings.ini
              subPath: settings.ini
              readOnly: true
            - name: settings
              mountPath: /opt/couchdb/etc/conceal.config
              subPath: conceal.config
              readOnly: true
        # Executes `couchdiscover run` whenever CouchDB has started closed. That adds the node to the
        # cluster, waits until it has caught up, and opens it.
        - name: reopen
          image: localhost/couchdiscover:1.1.0
          command: [/opt/couchdiscover/bin/python3, -m, couchdiscover.reopen]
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
            - name: LOCAL_D # where it keeps a mode that you save apart from ours
              value: /local.d
            - name: DATA # where it deletes the files of interrupted compactions
              value: /data
          securityContext: # CouchDB's user, because both write to the same volumes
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
          volumeMounts:
            - name: local-config
              mountPath: /local.d
            - name: data
              mountPath: /data
            - name: kubernetes-api
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
      volumes:
        - name: local-config # the settings that CouchDB saves, which last as long as the pod
          emptyDir: {}
        - name: uuid
          configMap:
            name: couchdb-uuid
        - name: settings
          configMap:
            name: couchdb-settings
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
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi

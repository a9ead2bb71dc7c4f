"""The manifests that a sandbox uses if it is given none: a StatefulSet as in ``examples/job``."""

import json
import secrets
from dataclasses import dataclass, field

from couchdiscover.couch.releases import NEWEST

_TEXT = """
apiVersion: v1
kind: Secret
metadata:
  name: {statefulset}-admin
stringData: {data}
---
apiVersion: v1
kind: Service
metadata:
  name: {service}
spec:
  clusterIP: None
  publishNotReadyAddresses: {publish_not_ready}
  selector:
    app.kubernetes.io/name: couchdb
    app.kubernetes.io/instance: {statefulset}
  ports:
    - name: couchdb
      port: 5984
    - name: epmd
      port: 4369
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {statefulset}
spec:
  serviceName: {service}
  replicas: {replicas}
  podManagementPolicy: Parallel
  ordinals:
    start: {ordinals_start}
  selector:
    matchLabels: &labels
      app.kubernetes.io/name: couchdb
      app.kubernetes.io/instance: {statefulset}
  template:
    metadata:
      labels: *labels
    spec:
      containers:
        - name: couchdb
          image: couchdb:{version}
          ports:
            - name: couchdb
              containerPort: 5984
          env:
{variables}            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: NODENAME
              value: $(POD_NAME).{service}.{namespace}.svc.{domain}
          volumeMounts:
            - name: data
              mountPath: {folder}
  volumeClaimTemplates:
    - metadata:
        name: data
"""

_VARIABLE = """\
            - name: {name}
              valueFrom:
                secretKeyRef:
                  name: {statefulset}-admin
                  key: {name}
"""


@dataclass(frozen=True, slots=True)
class Deployment:
    """The names and values that are filled into the default manifests. Not a Kubernetes
    Deployment."""

    service: str
    """The name of the headless Service."""
    statefulset: str = "couchdb"
    namespace: str = "default"
    domain: str = "cluster.local"
    version: str = NEWEST
    ordinals_start: int = 0
    user: str = "admin"
    password: str = "sandbox password"  # noqa: S105
    secret: str = field(default_factory=lambda: secrets.token_hex(16))
    """The session secret. If it is empty, COUCHDB_SECRET is omitted."""
    cookie: str = "sandbox-cookie"
    """The Erlang cookie. If it is empty, COUCHDB_ERLANG_COOKIE is omitted."""
    publish_not_ready: bool = True
    folder: str = "/opt/couchdb/data"
    """The path at which the data volume is mounted."""

    def text(self, replicas: int) -> str:
        """Returns the manifests."""
        values = {
            "COUCHDB_USER": self.user,
            "COUCHDB_PASSWORD": self.password,
            "COUCHDB_SECRET": self.secret,
            "COUCHDB_ERLANG_COOKIE": self.cookie,
        }
        data = {name: value for name, value in values.items() if value}
        return _TEXT.format(
            version=self.version,
            statefulset=self.statefulset,
            data=json.dumps(data),
            service=self.service,
            folder=self.folder,
            publish_not_ready=json.dumps(self.publish_not_ready),
            replicas=replicas,
            ordinals_start=self.ordinals_start,
            variables="".join(
                _VARIABLE.format(name=name, statefulset=self.statefulset) for name in data
            ),
            namespace=self.namespace,
            domain=self.domain,
        )

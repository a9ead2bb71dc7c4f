apiVersion: v2
name: couchdiscover
description: Hooks that join the CouchDB pods of a StatefulSet into one cluster, and drain them before a scale-down
type: application
version: 1.1.0
appVersion: 1.1.0
kubeVersion: ">= 1.29.0-0"
keywords: [couchdb, cluster]
home: https://github.com/your.account/couchdiscover
annotations:
  licenses: Apache-2.0

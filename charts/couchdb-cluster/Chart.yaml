apiVersion: v2
name: couchdb-cluster
description: A CouchDB cluster whose pods join and catch up before they are Ready. Change one number, and the data follows
type: application
version: 1.1.0
appVersion: 3.5.4
kubeVersion: ">= 1.29.0-0"
keywords: [couchdb, cluster, database]
home: https://github.com/your.account/couchdiscover
annotations:
  licenses: Apache-2.0
dependencies:
  # charts/couchdiscover is a link to this folder, so Helm has nothing to download or to build. Flux drops links, and
  # uses `repository` instead.
  - name: couchdiscover
    version: 1.1.0
    repository: file://../couchdiscover

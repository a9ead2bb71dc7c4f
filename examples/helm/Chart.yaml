apiVersion: v2
name: couchdb-cluster
description: The official CouchDB chart with couchdiscover. Change couchdb.clusterSize, and the data follows
version: 1.0.0
dependencies:
  - name: couchdb
    version: 4.6.2
    repository: https://apache.github.io/couchdb-helm
  - name: couchdiscover
    version: 1.0.0
    # If you copy this folder: oci://ghcr.io/couchdiscover/charts, once version 1.0.0 is published.
    repository: file://../../charts/couchdiscover

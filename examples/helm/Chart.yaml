apiVersion: v2
name: parent-chart
description: An example of a parent chart with the official CouchDB chart and couchdiscover's hooks
version: 1.1.0
dependencies:
  - name: couchdb
    version: 4.6.2
    repository: https://apache.github.io/couchdb-helm
  - name: couchdiscover
    version: 1.1.0
    condition: couchdiscover.enabled
    # If you copy this folder: oci://ghcr.io/your.account/charts, once version 1.1.0 is published.
    repository: file://../../charts/couchdiscover

# two StatefulSets that run CouchDB: 2, naming both and the option
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: one}
spec:
  serviceName: couchdb
  selector: {matchLabels: {app: couchdb}}
  template:
    metadata: {labels: {app: couchdb}}
    spec:
      containers:
        - {name: couchdb, image: "couchdb:3.5"}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: two}
spec:
  serviceName: couchdb
  selector: {matchLabels: {app: couchdb}}
  template:
    metadata: {labels: {app: couchdb}}
    spec:
      containers:
        - {name: couchdb, image: "couchdb:3.5"}

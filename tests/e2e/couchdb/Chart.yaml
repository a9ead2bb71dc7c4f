# Stands in for the official chart, which tests cannot download. It has the names of its objects, its probe, and those of
# its values that examples/helm needs. It has no seed list, so only the hooks can join its nodes.
apiVersion: v2
name: couchdb
version: 4.6.2

# CouchDB would resume an interrupted compaction, and so bring back the documents that are purged before it ends. A file
# that ends with .compact must stay, because it can be the finished result.
find "$folder/shards" -type f \( -name '*.couch.compact.data' -o -name '*.couch.compact.meta' \) -delete 2>/dev/null || true

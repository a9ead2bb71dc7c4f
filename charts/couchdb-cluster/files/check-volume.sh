# Refuses a volume on which CouchDB would fail, or start as an empty node. $VOLUME is the whole volume, $DATA the part that
# CouchDB gets, and $FOLDER the database_dir below that.
refuse() { echo "$*" >&2; exit 1; }

if [ ! -e "$DATA$FOLDER/_dbs.couch" ]; then
  for place in "$VOLUME" "$VOLUME"/* "$VOLUME"/*/* "$VOLUME"/*/*/*; do
    [ -e "$place$FOLDER/_dbs.couch" ] || continue
    path=${place#"$VOLUME"}
    refuse "The volume has CouchDB's data in another folder, so this node would start empty." \
      "Set storage.subPath to \"${path#/}\", and then delete this pod."
  done
fi

folder=$DATA$FOLDER
[ -e "$folder" ] || folder=$DATA
for path in "$folder" "$folder/_dbs.couch" "$folder/shards"; do
  [ -w "$path" ] || [ ! -e "$path" ] ||
    refuse "User $(id -u) cannot write to the volume. Kubernetes applies no fsGroup to some kinds, such as hostPath." \
      "Run chown -R $(id -u):$(id -g) on its folder, or set podSecurityContext."
done

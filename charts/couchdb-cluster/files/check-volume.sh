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
  fix="Set storage.subPath to \"${sub_path#/}\""
  [ "$sub_path${FOLDER%/}" = "$place" ] || fix="$fix, remove config.couchdb.database_dir"
  refuse "The volume has CouchDB's data in the folder \"${place:-/}\", so this node would start empty." \
    "Have you changed a value? $fix, and then delete this pod." \
    "If you have moved this pod's files aside on purpose, rename their folder so that it begins with a dot."
fi

[ -e "$folder" ] || folder=$DATA
for path in "$folder" "$folder/_dbs.couch" "$folder/shards"; do
  [ -w "$path" ] || [ ! -e "$path" ] ||
    refuse "User $(id -u) cannot write to the volume. Kubernetes applies no fsGroup to some kinds, such as hostPath." \
      "Run chown -R $(id -u):$(id -g) on its folder, or set podSecurityContext."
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

#!/usr/bin/env bash
# CouchDB 3.3.1: `_revs_diff` calls a revision missing although it exists, if the request names it twice.
#
# A caller that collects revisions from several sources must remove repeats first. This script asks
# the node's own `_dbs`, where the answer decides whether two nodes share the history of a shard map.
#
# Seen:
#   once: {}
#   twice: {"db":{"missing":["REV"]}}
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$dir"' EXIT
micromamba create --yes --quiet --prefix "$dir/conda" --override-channels -c conda-forge couchdb=3.3.1 >/dev/null

home=$dir/conda/lib/couchdb
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
printf '%s\n' "[couchdb]" "database_dir = $dir/data" "view_index_dir = $dir/data" \
    "[chttpd]" "port = $port" "[admins]" "admin = secret" "[log]" "level = none" >"$dir/local.ini"
echo "+Bd -noinput" >"$dir/vm.args"
COUCHDB_INI_FILES="$home/etc/default.ini $dir/local.ini" COUCHDB_ARGS_FILE="$dir/vm.args" \
    "$home/bin/couchdb" >"$dir/log" 2>&1 &

send() { curl --silent --fail --user admin:secret -H 'Content-Type: application/json' "http://127.0.0.1:$port$1" "${@:2}"; }
send /db -X PUT --retry 60 --retry-delay 1 --retry-all-errors >/dev/null
rev=$(send /_node/_local/_dbs/db | python3 -c 'import json, sys; print(json.load(sys.stdin)["_rev"])')
{
    echo "once: $(send /_node/_local/_dbs/_revs_diff -d "{\"db\": [\"$rev\"]}")"
    echo "twice: $(send /_node/_local/_dbs/_revs_diff -d "{\"db\": [\"$rev\", \"$rev\"]}")"
} | sed "s/$rev/REV/g" | tee "$dir/seen"

diff - "$dir/seen" <<'EOF'
once: {}
twice: {"db":{"missing":["REV"]}}
EOF

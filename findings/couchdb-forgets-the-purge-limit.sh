#!/usr/bin/env bash
# CouchDB 3.3.1: a restart loses an acknowledged `_purged_infos_limit`, unless a write has followed.
#
# CouchDB commits a change of `_revs_limit` to the shard file at once, but keeps a change of
# `_purged_infos_limit` in memory (src/couch/src/couch_db_updater.erl). 3.5.2 does the same.
#
# Seen:
#   before the restart: idle 5000, written 5000, _revs_limit 5000
#   after the restart: idle 1000, written 5000, _revs_limit 5000
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$dir"' EXIT
micromamba create --yes --quiet --prefix "$dir/conda" --override-channels -c conda-forge couchdb=3.3.1 >/dev/null

free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
home=$dir/conda/lib/couchdb
ERL_EPMD_PORT=$(free_port)
export ERL_EPMD_PORT ERL_EPMD_ADDRESS=127.0.0.1
"$(find "$dir/conda" -type f -name epmd -path '*erts*' -print -quit)" &
cookie=$(python3 -c 'import secrets; print(secrets.token_hex())')
port=$(free_port)
printf '%s\n' "[couchdb]" "database_dir = $dir/data" "view_index_dir = $dir/data" \
    "[chttpd]" "port = $port" "[admins]" "admin = secret" "[log]" "level = none" >"$dir/node.ini"
printf '%s\n' "+Bd -noinput" "-name a@127.0.0.1" "-setcookie $cookie" \
    "-kernel inet_dist_use_interface {127,0,0,1}" >"$dir/node.args"

send() { curl --silent --fail --max-time 30 --user admin:secret "http://127.0.0.1:$port$1" "${@:2}"; }
put() { send "$1" --request PUT --data "${2:-}" >/dev/null; }
start() {
    COUCHDB_INI_FILES="$home/etc/default.ini $dir/node.ini" COUCHDB_ARGS_FILE="$dir/node.args" \
        "$home/bin/couchdb" >"$dir/node.log" 2>&1 &
    node=$!
    send /_all_dbs --retry 60 --retry-delay 1 --retry-all-errors --output "$dir/databases"
}
show() {
    echo "$1 the restart: idle $(send /idle/_purged_infos_limit), written $(send /written/_purged_infos_limit)," \
        "_revs_limit $(send /other/_revs_limit)" | tee -a "$dir/seen"
}

start
for database in idle written other; do put "/$database?q=1&n=1"; done
put /idle/_purged_infos_limit 5000
put /written/_purged_infos_limit 5000
put /written/document '{}'
put /other/_revs_limit 5000
sleep 10
show before
kill "$node"
wait "$node"
start
show after

diff - "$dir/seen" <<'EOF'
before the restart: idle 5000, written 5000, _revs_limit 5000
after the restart: idle 1000, written 5000, _revs_limit 5000
EOF

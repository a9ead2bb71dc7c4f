#!/usr/bin/env bash
# CouchDB 3.3.1: `couch_peruser` overrides your ini file for good if `_users` is created too late.
#
# If `_users` does not exist 5 s after the start, CouchDB writes `enable = false` to its last ini file
# (src/couch_peruser/src/couch_peruser.erl). That file wins over the one that enables the feature, so neither the
# creation of `_users` nor a restart brings it back. A new user then gets 201, but no database.
#
# Seen:
#   at the start: "true"
#   after `_users` and a restart: "false"
#   the new user's database: 404
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$dir"' EXIT
micromamba create --yes --quiet --prefix "$dir/conda" --override-channels -c conda-forge couchdb=3.3.1 >/dev/null

free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
home=$dir/conda/lib/couchdb
port=$(free_port)
printf '%s\n' "[couchdb]" "database_dir = $dir/data" "view_index_dir = $dir/data" "[chttpd]" "port = $port" \
    "[log]" "level = none" "[couch_peruser]" "enable = true" >"$dir/yours.ini"
printf '%s\n' "[admins]" "admin = secret" >"$dir/last.ini"
echo "+Bd -noinput" >"$dir/node.args"

send() { curl --silent --max-time 30 --user admin:secret "http://127.0.0.1:$port$1" "${@:2}"; }
start() {
    COUCHDB_INI_FILES="$home/etc/default.ini $dir/yours.ini $dir/last.ini" COUCHDB_ARGS_FILE="$dir/node.args" \
        "$home/bin/couchdb" >"$dir/node.log" 2>&1 &
    node=$!
    send /_all_dbs --fail --retry 60 --retry-delay 1 --retry-all-errors --output "$dir/databases"
}
show() { echo "$*" | tee -a "$dir/seen"; }
setting=/_node/_local/_config/couch_peruser/enable

start
show "at the start: $(send $setting)"
sleep 10
send /_users --fail --request PUT --output "$dir/answer"
kill "$node"
wait "$node"
start
show "after \`_users\` and a restart: $(send $setting)"
send /_users/org.couchdb.user:ann --fail --request PUT --output "$dir/answer" \
    --data '{"name": "ann", "password": "x", "roles": [], "type": "user"}'
sleep 10
show "the new user's database: $(send /userdb-616e6e --output "$dir/answer" --write-out '%{http_code}')"

diff - "$dir/seen" <<'EOF'
at the start: "true"
after `_users` and a restart: "false"
the new user's database: 404
EOF

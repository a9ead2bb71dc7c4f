#!/usr/bin/env bash
# CouchDB 3.3.1: a node in maintenance mode skips writes of documents, but applies a new `_security`.
#
# Writes of documents check the mode, while `set_security` in fabric_rpc.erl does not. So a tool that
# repairs a node in this mode cannot assume that clients leave the node's copies unchanged meanwhile.
# Internal replication could carry both kinds of change, so the script turns it off.
#
# Seen in the copy on node b, after writes through node a:
#   document written in maintenance mode: no
#   _security written in maintenance mode: yes
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$dir"' EXIT
micromamba create --yes --quiet --prefix "$dir/conda" --override-channels -c conda-forge couchdb=3.3.1 >/dev/null

home=$dir/conda/lib/couchdb
free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
declare -A port
export ERL_EPMD_PORT=$(free_port)
"$home"/erts-*/bin/epmd &
get() { curl --silent --user admin:secret "http://127.0.0.1:${port[$1]}$2" "${@:3}"; }
status() { get "$@" --output /dev/null --write-out '%{http_code}'; }

for node in a b c; do
    port[$node]=$(free_port)
    printf '%s\n' "[couchdb]" "database_dir = $dir/$node" "view_index_dir = $dir/$node" "[mem3]" "sync_concurrency = 0" \
        "[chttpd]" "port = ${port[$node]}" "[admins]" "admin = secret" >"$dir/$node.ini"
    echo "+Bd -noinput -name $node@127.0.0.1 -setcookie finding" >"$dir/$node.args"
    COUCHDB_INI_FILES="$home/etc/default.ini $dir/$node.ini" COUCHDB_ARGS_FILE="$dir/$node.args" \
        "$home/bin/couchdb" >"$dir/$node.log" 2>&1 &
done
for node in a b c; do
    [[ $(status $node /_up --fail --retry 60 --retry-delay 1 --retry-all-errors) == 200 ]]
done
for node in a b c; do
    for peer in a b c; do status $node "/_node/_local/_nodes/$peer@127.0.0.1" -X PUT --data '{}' >/dev/null; done
done
sleep 5

mode=/_node/_local/_config/couchdb/maintenance_mode
[[ $(status a "/orders?q=1&n=3" -X PUT) == 201 ]]
[[ $(status b $mode -X PUT --data '"true"') == 200 ]]
[[ $(status a /orders/first -X PUT --data '{}') == 201 ]]
status a /orders/_security -X PUT --data '{"members": {"names": ["ann"]}}' >/dev/null
sleep 2

copy=/_node/_local/$(get b /_node/_local/_all_dbs | grep -o 'shards/[^"]*orders[^"]*' | sed 's,/,%2F,g')
contains() { [[ $(get b "$copy$1") == *"$2"* ]] && echo yes || echo no; }
{
    echo "document written in maintenance mode: $(contains /_all_docs '"first"')"
    echo "_security written in maintenance mode: $(contains /_security '"ann"')"
} | tee "$dir/seen"

diff - "$dir/seen" <<'EOF'
document written in maintenance mode: no
_security written in maintenance mode: yes
EOF

#!/usr/bin/env bash
# CouchDB 3.3.1: `updates_pending.total` in a design document's `_info` can be 0 while a copy has indexed nothing.
#
# The names `minimum`, `preferred` and `total` suggest that all copies are counted. But fabric_group_info.erl stops
# as soon as one copy of each range has answered, also in 3.5.2. So a script that waits for 0 can end too early.
# Here, the indexer of node c is turned off, and nothing changes while node a is asked 200 times.
#
# Seen, for one range with 20 documents and a design document:
#   pending in the file of node c: 21
#   totals that the cluster reports: 0 21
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
    printf '%s\n' "[couchdb]" "database_dir = $dir/$node" "view_index_dir = $dir/$node" \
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

for channels in batch incremental; do
    [[ $(status c /_node/_local/_config/ken/${channels}_channels -X PUT --data '"0"') == 200 ]]
done
[[ $(status a "/orders?q=1&n=3" -X PUT) == 201 ]]
for number in {1..20}; do [[ $(status a "/orders/$number?w=3" -X PUT --data '{}') == 201 ]]; done
design='{"views": {"all": {"map": "function (doc) { emit(doc._id) }"}}}'
[[ $(status a "/orders/_design/app?w=3" -X PUT --data "$design") == 201 ]]
sleep 15

copy=/_node/_local/$(get c /_node/_local/_all_dbs | grep -o 'shards/[^"]*orders[^"]*' | sed 's,/,%2F,g')
numbers() { grep -oP "\"$1\":\K\d+" | sort -nu | xargs; }
{
    echo "pending in the file of node c: $(get c "$copy/_design/app/_info" | numbers pending_updates)"
    echo "totals that the cluster reports: $(for _ in {1..200}; do get a /orders/_design/app/_info; done | numbers total)"
} | tee "$dir/seen"

diff - "$dir/seen" <<'EOF'
pending in the file of node c: 21
totals that the cluster reports: 0 21
EOF

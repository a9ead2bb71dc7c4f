#!/usr/bin/env bash
# CouchDB 3.3.1 treats a local document in _replicator as a replication, although local documents never start one.
# Seen: PUT /_replicator/_local/note with {} returns 403 {"error":"forbidden","reason":"Missing replicator database"},
# while that database exists. _users accepts the same document with 201. Needs micromamba and curl, on Linux on x86-64.
set -euo pipefail
work=$(mktemp -d)
trap 'kill "${node:-}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT
micromamba create --quiet --yes --root-prefix "$work/root" --prefix "$work/env" --override-channels \
    --channel conda-forge couchdb=3.3.1 >/dev/null
home=$work/env/lib/couchdb
port=$((20000 + RANDOM % 10000))
printf '[admins]\nadmin = example\n[chttpd]\nport = %s\n[couchdb]\nsingle_node = true\n' "$port" >"$home/etc/local.ini"
sed -i '/^-name /d' "$home/etc/vm.args" # without a name, the node starts no EPMD that would stay
HOME=$work "$home/bin/couchdb" </dev/null >"$work/log" 2>&1 &
node=$!

ask() { curl --silent --noproxy '*' --max-time 10 --user admin:example --write-out '%{http_code}' "${@:2}" "127.0.0.1:$port$1" | tr -d '\n'; }
exist() { [[ $(ask /_replicator) == *200 && $(ask /_users) == *200 ]]; }
for _ in $(seq 60); do exist && break || sleep 1; done
exist || { echo "CouchDB did not start."; exit 2; }

users=$(ask /_users/_local/note --request PUT --data '{}')
replicator=$(ask /_replicator/_local/note --request PUT --data '{}')
printf '_users:      %s\n_replicator: %s\n' "$users" "$replicator"
[[ $users == *201 && $replicator == *'"Missing replicator database"}403' ]] || { echo "The behaviour has changed."; exit 1; }

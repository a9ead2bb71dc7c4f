#!/usr/bin/env bash
# CouchDB 3.3.1: a purge that removes nothing still takes the document out of the views.
#
# A purge names a revision that the document has left behind. CouchDB answers that it has purged
# nothing, and the document stays. But it records the request, and each index then drops all rows of
# that id (`purge_index` in src/couch_index/src/couch_index_updater.erl). The document has not
# changed, so it is not indexed again until its next update. 3.5.2 does the same.
#
# Seen:
#   rows: 1
#   purged: {'order': []}
#   the document is unchanged: True
#   rows: 0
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
for node in b a; do
    port=$(free_port)
    printf '%s\n' "[couchdb]" "database_dir = $dir/$node" "view_index_dir = $dir/$node" \
        "[chttpd]" "port = $port" "[admins]" "admin = secret" "[log]" "level = none" >"$dir/$node.ini"
    printf '%s\n' "+Bd -noinput" "-name $node@127.0.0.1" "-setcookie $cookie" \
        "-kernel inet_dist_use_interface {127,0,0,1}" >"$dir/$node.args"
    COUCHDB_INI_FILES="$home/etc/default.ini $dir/$node.ini" COUCHDB_ARGS_FILE="$dir/$node.args" \
        "$home/bin/couchdb" >"$dir/$node.log" 2>&1 &
done

timeout 600 python3 - "http://127.0.0.1:$port" <<'PY' | tee "$dir/seen"
import base64
import json
import sys
import time
import urllib.request

LOGIN = base64.b64encode(b"admin:secret").decode()
HEADERS = {"Authorization": f"Basic {LOGIN}", "Content-Type": "application/json"}


def send(path, method="GET", body=None):
    """Returns the status and the content of the answer."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(sys.argv[1] + path, data, HEADERS, method=method)
    with urllib.request.urlopen(request, timeout=30) as answer:
        return answer.status, json.load(answer)


def count_rows():
    return len(send("/db/_design/by/_view/id")[1]["rows"])


time.sleep(15)  # the nodes start
send("/_node/_local/_nodes/b@127.0.0.1", "PUT", {})
while len(send("/_membership")[1]["all_nodes"]) < 2:
    time.sleep(0.5)
time.sleep(5)
send("/db?q=1&n=2", "PUT")
view = {"map": "function (doc) { emit(doc._id) }"}
send("/db/_design/by", "PUT", {"views": {"id": view}})
first = send("/db/order", "PUT", {})[1]["rev"]
second = send("/db/order", "PUT", {"_rev": first})[1]["rev"]
time.sleep(5)  # both copies build the index
print("rows:", count_rows())
print("purged:", send("/db/_purge", "POST", {"order": [first]})[1]["purged"])
time.sleep(5)
print("the document is unchanged:", send("/db/order")[1]["_rev"] == second)
print("rows:", count_rows())
PY

diff - "$dir/seen" <<'EOF'
rows: 1
purged: {'order': []}
the document is unchanged: True
rows: 0
EOF

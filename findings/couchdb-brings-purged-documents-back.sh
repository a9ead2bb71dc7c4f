#!/usr/bin/env bash
# CouchDB 3.3.1: a purged document can come back for good, in a healthy cluster.
#
# Clients write documents to a database with two copies, and purge them seconds later. Both nodes
# run all the time, and each purge is acknowledged with 201. Afterwards, some of the documents are
# there again. The probable reason: internal replication exchanges purges before it pushes documents
# (src/mem3/src/mem3_rep.erl), so a push can overlap with a later purge. 3.5.2 does the same.
#
# It is a race, so the script tries for up to five rounds. In one round of 40 s, 40 of 4,080
# documents came back with 3.3.1, and 280 of 5,660 with 3.5.2.
#
# Seen:
#   purged documents are back after 20 s: True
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
from concurrent.futures import ThreadPoolExecutor

LOGIN = base64.b64encode(b"admin:secret").decode()
HEADERS = {"Authorization": f"Basic {LOGIN}", "Content-Type": "application/json"}


def send(path, method="GET", body=None):
    """Returns the status and the content of the answer."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(sys.argv[1] + path, data, HEADERS, method=method)
    with urllib.request.urlopen(request, timeout=30) as answer:
        return answer.status, json.load(answer)


def write_and_purge(_):
    """Returns the ids whose purge both copies have acknowledged."""
    batches, purged, end = [], set(), time.monotonic() + 40
    while time.monotonic() < end:
        _, rows = send("/db/_bulk_docs", "POST", {"docs": [{}] * 20})
        batches.append({row["id"]: [row["rev"]] for row in rows})
        if len(batches) > 5:
            status, answer = send("/db/_purge", "POST", batches.pop(0))
            purged |= {id for id, revs in answer["purged"].items() if revs and status == 201}
        time.sleep(0.05)
    return purged


time.sleep(15)  # the nodes start
send("/_node/_local/_nodes/b@127.0.0.1", "PUT", {})
while len(send("/_membership")[1]["all_nodes"]) < 2:
    time.sleep(0.5)
time.sleep(5)
send("/db?q=1&n=2", "PUT")
send("/db/_purged_infos_limit", "PUT", 1_000_000)
for _ in range(5):
    with ThreadPoolExecutor(3) as clients:
        purged = set().union(*clients.map(write_and_purge, range(3)))
    time.sleep(20)
    back = purged & {row["id"] for row in send("/db/_all_docs")[1]["rows"]}
    if back:
        break
print("purged documents are back after 20 s:", bool(back))
PY

diff - "$dir/seen" <<'EOF'
purged documents are back after 20 s: True
EOF

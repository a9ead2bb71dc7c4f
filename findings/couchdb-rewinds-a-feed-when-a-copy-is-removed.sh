#!/usr/bin/env bash
# CouchDB 3.3.1: a `_changes` feed starts from zero once its copy has left the shard map.
#
# A sequence records which copy of each range the client has read. The manual says that if this copy
# is unavailable, another one is selected, "and the last known checkpoint between them is used". That
# holds while the copy's node is down. But if the copy is taken out of the shard map, as at the end
# of a shard move, the same sequence gets every document again, although the checkpoint still exists.
# The other copy then receives the sequence as if it were its own, and rejects it because of the UUID
# (`get_old_seq` in src/fabric/src/fabric_view_changes.erl, `calculate_start_seq` in
# src/couch/src/couch_db.erl). 3.5.2 does the same.
#
# Seen, for one sequence from the end of the feed of 1000 documents, read from the copy on node b:
#   b is running: 0 rows
#   b is down: 0 rows
#   b is not in the shard map: 1000 rows
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$dir"' EXIT
micromamba create --yes --quiet --prefix "$dir/conda" --override-channels -c conda-forge couchdb=3.3.1 >/dev/null

home=$dir/conda/lib/couchdb
free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
export ERL_EPMD_PORT=$(free_port)
"$home"/erts-*/bin/epmd &
urls=()
for node in a b; do
    port=$(free_port)
    urls+=("http://127.0.0.1:$port")
    printf '%s\n' "[couchdb]" "database_dir = $dir/$node" "view_index_dir = $dir/$node" \
        "[chttpd]" "port = $port" "[admins]" "admin = secret" "[log]" "level = none" >"$dir/$node.ini"
    printf '%s\n' "+Bd -noinput -start_epmd false -name $node@127.0.0.1 -setcookie finding" >"$dir/$node.args"
    COUCHDB_INI_FILES="$home/etc/default.ini $dir/$node.ini" COUCHDB_ARGS_FILE="$dir/$node.args" \
        "$home/bin/couchdb" >"$dir/$node.log" 2>&1 &
done

timeout 180 python3 - "${urls[@]}" "$!" <<'PY' | tee "$dir/seen"
import base64
import json
import os
import signal
import sys
import time
import urllib.request

A, B, PID_OF_B = sys.argv[1:]
LOGIN = base64.b64encode(b"admin:secret").decode()
HEADERS = {"Authorization": f"Basic {LOGIN}", "Content-Type": "application/json"}
NAME_A, NAME_B = "a@127.0.0.1", "b@127.0.0.1"


def send(url, method="GET", body=None):
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(urllib.request.Request(url, data, HEADERS, method=method)) as answer:
        return json.load(answer)


def wait_until(condition):
    while True:
        try:
            if condition():
                return
        except OSError:
            pass
        time.sleep(0.5)


def show(state):
    print(f"{state}: {len(send(f'{A}/db/_changes?since={sequence}')['results'])} rows")


wait_until(lambda: send(A) and send(B))
send(f"{A}/_node/_local/_nodes/{NAME_B}", "PUT", {})
wait_until(lambda: all(len(send(f"{url}/_membership")["cluster_nodes"]) == 2 for url in (A, B)))
send(f"{A}/db?q=1&n=2", "PUT")
send(f"{A}/db/_bulk_docs", "POST", {"docs": [{} for _ in range(1000)]})
time.sleep(15)  # internal replication writes its checkpoints

# In maintenance mode, a does not respond, so the sequence refers to the copy on b.
maintenance = f"{A}/_node/_local/_config/couchdb/maintenance_mode"
send(maintenance, "PUT", "true")
sequence = send(f"{B}/db/_changes")["last_seq"]
send(maintenance, "PUT", "false")
show("b is running")

os.kill(int(PID_OF_B), signal.SIGKILL)
wait_until(lambda: send(f"{A}/_membership")["all_nodes"] == [NAME_A])
show("b is down")

shard_map = send(f"{A}/_node/_local/_dbs/db")
del shard_map["by_node"][NAME_B]
shard_map["by_range"] = {"00000000-ffffffff": [NAME_A]}
send(f"{A}/_node/_local/_dbs/db", "PUT", shard_map)
wait_until(lambda: send(f"{A}/db/_shards")["shards"] == shard_map["by_range"])
show("b is not in the shard map")
PY

diff - "$dir/seen" <<'EOF'
b is running: 0 rows
b is down: 0 rows
b is not in the shard map: 1000 rows
EOF

#!/usr/bin/env bash
# CouchDB 3.3.1: a deletion that reaches a shard file which no shard map names can undo itself.
#
# A database has its only copy on node a. Node b has a file of the same name, as a move of that copy
# leaves it, with the first revision of a document. Clients update the document more often than
# _revs_limit, and delete it. The old file does nothing meanwhile. Then the deletion is replicated to
# it, and becomes a conflict there. Node b now pushes both revisions to the nodes in the shard map,
# without asking whether it is one of them (src/mem3/src/mem3_sync_event_listener.erl, push_shard).
# Node a has forgotten the first revision, and prefers it to the deletion.
#
# Seen:
#   after the deletion: 404
#   after a write to the old file: 200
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
import urllib.error
import urllib.request

LOGIN = base64.b64encode(b"admin:secret").decode()
HEADERS = {"Authorization": f"Basic {LOGIN}", "Content-Type": "application/json"}


def send(path, method="GET", body=None):
    """Returns the status and the content of the answer."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(sys.argv[1] + path, data, HEADERS, method=method)
    try:
        with urllib.request.urlopen(request, timeout=30) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)


while True:  # the nodes start
    try:
        send("/_up")
        break
    except OSError:
        time.sleep(1)
send("/db?q=1&n=1", "PUT")  # before b is a member
send("/db/_revs_limit", "PUT", 10)
suffix = bytes(send("/_node/_local/_dbs/db")[1]["shard_suffix"]).decode()
time.sleep(15)
send("/_node/_local/_nodes/b@127.0.0.1", "PUT", {})
while send("/_node/b@127.0.0.1/_dbs/db")[0] != 200:
    time.sleep(0.5)

old_file = f"/_node/b@127.0.0.1/shards%2F00000000-ffffffff%2Fdb{suffix}"
revision = send("/db/doc", "PUT", {})[1]["rev"]
assert send(old_file, "PUT")[0] == 201
send(f"{old_file}/doc?new_edits=false", "PUT", {"_rev": revision})
time.sleep(15)
for _ in range(20):
    revision = send("/db/doc", "PUT", {"_rev": revision})[1]["rev"]
revision = send(f"/db/doc?rev={revision}", "DELETE")[1]["rev"]
time.sleep(15)
print("after the deletion:", send("/db/doc")[0])
send(f"{old_file}/doc?new_edits=false", "PUT", send(f"/db/doc?rev={revision}&revs=true")[1])
time.sleep(20)
print("after a write to the old file:", send("/db/doc")[0])
PY

diff - "$dir/seen" <<'END'
after the deletion: 404
after a write to the old file: 200
END

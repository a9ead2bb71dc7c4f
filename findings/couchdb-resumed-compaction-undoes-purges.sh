#!/usr/bin/env bash
# CouchDB 3.3.1: a purged document returns, if a restart has interrupted a compaction before the
# purge.
#
# The next compaction continues the interrupted one. It removes newly purged documents only from the
# new file's tree of IDs, but until a pass ends, the copied IDs are in the file `.compact.meta`
# (`copy_purge_infos` in src/couch/src/couch_bt_engine_compactor.erl). The document keeps its old
# sequence, so no index and no other copy learns of it. One node is enough, and 3.5.2 does the same.
#
# Seen:
#   after the purge: 404
#   after the compaction: 200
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
    "[chttpd]" "port = $port" "[admins]" "admin = secret" "[log]" "level = none" \
    "[smoosh]" "db_channels = upgrade_dbs" \
    "[database_compaction]" "doc_buffer_size = 1000" "checkpoint_after = 1000" >"$dir/node.ini"
printf '%s\n' "+Bd -noinput" "-name node@127.0.0.1" "-setcookie $cookie" \
    "-kernel inet_dist_use_interface {127,0,0,1}" >"$dir/node.args"
COUCHDB_INI_FILES="$home/etc/default.ini $dir/node.ini" COUCHDB_ARGS_FILE="$dir/node.args" \
    "$home/bin/couchdb" >"$dir/node.log" 2>&1 &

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
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as error:
        return error.code, None


def copied():
    return sum(task.get("changes_done", 0) for task in send("/_active_tasks")[1])


time.sleep(15)  # the node starts
send("/db?q=1&n=1", "PUT")
revision = send("/db/purged", "PUT", {})[1]["rev"]
send("/db/_bulk_docs", "POST", {"docs": [{}] * 10_000})
send("/db/_compact", "POST", {})
while copied() < 10:
    time.sleep(0.05)
send("/_node/_local/_restart", "POST", {})
time.sleep(15)

send("/db/_purge", "POST", {"purged": [revision]})
print("after the purge:", send("/db/purged")[0])
send("/_node/_local/_config/database_compaction/doc_buffer_size", "PUT", "524288")
send("/db/_compact", "POST", {})
while send("/db")[1]["compact_running"]:
    time.sleep(0.5)
print("after the compaction:", send("/db/purged")[0])
PY

diff - "$dir/seen" <<'EOF'
after the purge: 404
after the compaction: 200
EOF

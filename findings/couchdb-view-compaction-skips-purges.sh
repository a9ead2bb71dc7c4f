#!/usr/bin/env bash
# CouchDB 3.3.1: a purged document stays in a view for good, if the view is compacted before its
# next update.
#
# The compactor copies the rows that the index has, but gives the new file the purge sequence of the
# database instead of the index's own (`compact` in src/couch_mrview/src/couch_mrview_compactor.erl,
# through `reset_index`). So the purges in between count as done. CouchDB starts such compactions by
# itself, separately for each copy. One node is enough, and 3.5.2 does the same.
#
# Seen:
#   plain: the document is gone: True, rows: ['kept']
#   compacted: the document is gone: True, rows: ['kept', 'purged']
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
    with urllib.request.urlopen(request, timeout=30) as answer:
        return answer.status, json.load(answer)


def rows(database):
    return [row["id"] for row in send(f"/{database}/_design/by/_view/id")[1]["rows"]]


time.sleep(15)  # the node starts
for database in ("plain", "compacted"):
    send(f"/{database}?q=1&n=1", "PUT")
    # Without `autoupdate`, the background indexer cannot get in between.
    design = {"views": {"id": {"map": "function (doc) { emit(doc._id) }"}}, "autoupdate": False}
    send(f"/{database}/_design/by", "PUT", design)
    send(f"/{database}/kept", "PUT", {})
    revision = send(f"/{database}/purged", "PUT", {})[1]["rev"]
    assert rows(database) == ["kept", "purged"]
    send(f"/{database}/_purge", "POST", {"purged": [revision]})
    if database == "compacted":
        send(f"/{database}/_compact/by", "POST", {})
    time.sleep(5)
    is_gone = "purged" not in str(send(f"/{database}/_all_docs")[1]["rows"])
    print(f"{database}: the document is gone: {is_gone}, rows: {rows(database)}")
PY

diff - "$dir/seen" <<'EOF'
plain: the document is gone: True, rows: ['kept']
compacted: the document is gone: True, rows: ['kept', 'purged']
EOF

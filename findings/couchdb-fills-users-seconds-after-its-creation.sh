#!/usr/bin/env bash
# CouchDB 3.3.1: the design document of `_users` is missing for up to five seconds after the database was created.
#
# The request that creates the database does not write it. A timer in chttpd_auth_cache.erl does. So a
# smoke test that reads it right after the setup of a cluster fails now and then.
#
# Seen:
#   at once: 404
#   after 7 s: 200
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$dir"' EXIT
micromamba create --yes --quiet --prefix "$dir/conda" --override-channels -c conda-forge couchdb=3.3.1 >/dev/null

home=$dir/conda/lib/couchdb
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
printf '%s\n' "[couchdb]" "database_dir = $dir/data" "view_index_dir = $dir/data" \
    "[chttpd]" "port = $port" "[admins]" "admin = secret" "[log]" "level = notice" >"$dir/local.ini"
echo "+Bd -noinput" >"$dir/vm.args"
COUCHDB_INI_FILES="$home/etc/default.ini $dir/local.ini" COUCHDB_ARGS_FILE="$dir/vm.args" \
    "$home/bin/couchdb" >"$dir/log" 2>&1 &

status() { curl --silent --output /dev/null --write-out '%{http_code}' --user admin:secret "http://127.0.0.1:$port$1" "${@:2}"; }
[[ $(status /_up --fail --retry 60 --retry-delay 1 --retry-all-errors) == 200 ]]
# Begin right after a tick of the timer, so that the result does not depend on chance.
ticks() { grep -c 'chttpd_auth_cache changes listener' "$dir/log" || true; }
before=$(ticks)
for _ in {1..100}; do [[ $(ticks) == "$before" ]] && sleep 0.1 || break; done
[[ $(status /_users -X PUT) == 201 ]]
{
    echo "at once: $(status /_users/_design/_auth)"
    sleep 7
    echo "after 7 s: $(status /_users/_design/_auth)"
} | tee "$dir/seen"

diff - "$dir/seen" <<'EOF'
at once: 404
after 7 s: 200
EOF

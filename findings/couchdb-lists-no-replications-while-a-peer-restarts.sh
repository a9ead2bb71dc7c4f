#!/usr/bin/env bash
# CouchDB 3.3.1 answers GET /_scheduler/jobs with 500 on a healthy node while another node restarts. If the other node is
# down altogether, the same request succeeds. Seen: "before: 200, during the restart: 500, peer down: 200".
# Needs micromamba and curl, on Linux on x86-64.
set -euo pipefail
work=$(mktemp -d)
pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT
micromamba create --quiet --yes --root-prefix "$work/root" --prefix "$work/env" --override-channels \
    --channel conda-forge couchdb=3.3.1 >/dev/null
home=$work/env/lib/couchdb
port=$((20000 + RANDOM % 10000))
export ERL_EPMD_PORT=$port ERL_EPMD_ADDRESS=127.0.0.1 HOME=$work
"$home"/erts-*/bin/epmd &
pids+=($!)
for n in 1 2; do
    sed "s/^-name .*/-name node$n@127.0.0.1\n-setcookie example\n-start_epmd false/" "$home/etc/vm.args" >"$work/vm$n.args"
    printf '[admins]\nadmin = example\n[chttpd]\nport = %s\n[couchdb]\ndatabase_dir = %s\nview_index_dir = %s\n' \
        $((port + n)) "$work/data$n" "$work/data$n" >"$work/$n.ini"
    COUCHDB_ARGS_FILE=$work/vm$n.args COUCHDB_INI_FILES="$home/etc/default.ini $work/$n.ini" \
        "$home/bin/couchdb" </dev/null >"$work/$n.log" 2>&1 &
    pids+=($!)
done

status() { # status NODE PATH OPTION...
    curl --silent --noproxy '*' --max-time 10 --user admin:example --output /dev/null --write-out '%{http_code}' \
        "${@:3}" "127.0.0.1:$((port + $1))$2" || true
}
for n in 1 2; do for _ in $(seq 60); do [[ $(status $n /_up) == 200 ]] && break || sleep 1; done; done
status 1 /_node/_local/_nodes/node2@127.0.0.1 --request PUT --data '{}' >/dev/null
sleep 3
seen="before: $(status 1 /_scheduler/jobs)"
status 2 /_node/_local/_restart --request POST >/dev/null
for _ in $(seq 1000); do during=$(status 1 /_scheduler/jobs) && [[ $during == 200 ]] || break; done
kill -KILL "${pids[2]}"
sleep 3
seen+=", during the restart: $during, peer down: $(status 1 /_scheduler/jobs)"
echo "$seen"
[[ $seen == 'before: 200, during the restart: 500, peer down: 200' ]] || { echo "The behaviour has changed."; exit 1; }

#!/usr/bin/env bash
# CouchDB 3.3.1 ignores the digest of an inline attachment with new_edits=false. If the upload had Content-Encoding: gzip,
# a copy of the revision as JSON gets another digest, and the same update then creates different revisions in both databases.
# Seen: "revision: equal", "digest: different", "next revision: different". Needs micromamba and curl, on Linux on x86-64.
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

ask() { curl --silent --fail --noproxy '*' --max-time 10 --user admin:example --header 'Accept: application/json' "${@:2}" "127.0.0.1:$port$1"; }
for _ in $(seq 60); do ask /_users >/dev/null && break || sleep 1; done
field() { ask "/$1/doc" | grep -o "\"$2\":\"[^\"]*"; }
compare() { [[ $(field first "$1") == "$(field second "$1")" ]] && echo equal || echo different; }

for database in first second; do ask "/$database" --request PUT >/dev/null; done
echo picture | gzip | ask /first/doc/file --request PUT --header 'Content-Type: image/png' --header 'Content-Encoding: gzip' --data-binary @- >/dev/null
ask '/first/doc?attachments=true&revs=true' | ask '/second/doc?new_edits=false' --request PUT --data-binary @- >/dev/null
seen="revision: $(compare _rev), digest: $(compare digest)"
document=$(ask /first/doc)
for database in first second; do ask "/$database/doc" --request PUT --data-binary "$document" >/dev/null; done
seen+=", next revision: $(compare _rev)"
echo "$seen"
[[ $seen == 'revision: equal, digest: different, next revision: different' ]] || { echo "The behaviour has changed."; exit 1; }

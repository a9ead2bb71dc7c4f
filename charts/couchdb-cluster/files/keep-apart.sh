# A copy of this volume in another namespace still lists the original's nodes as members, and with a copy of the Secret
# it would join them. So the volume records where it has been used, and Erlang resolves the pods of each other place to
# addresses that nobody can connect to.
places=$DATA/.couchdiscover-places
here=
while read -r _ full short; do
  [ "$short" != "$POD" ] || here="${POD%-*} ${full#"$POD"}"
done </etc/hosts
: >"$LOCAL_D/inetrc"
if [ -n "$here" ]; then
  grep -qsxF "$here" "$places" || echo "$here" >>"$places" || true # the disk can be full
  grep -svxF "$here" "$places" | while read -r name domain; do
    hosts=$(for ordinal in $(seq 0 99); do printf '"%s",' "$name-$ordinal$domain"; done)
    printf '{host, %s, [%s]}.\n' '{255,255,255,255}' "${hosts%,}" '{65282,0,0,0,0,0,0,1}' "${hosts%,}"
    echo '{lookup, [file, native]}.'
  done >"$LOCAL_D/inetrc"
fi

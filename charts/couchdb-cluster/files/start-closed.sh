# Makes CouchDB start in maintenance mode, because peers would read its outdated or empty copies at once. The second
# setting allows couchdiscover to end the mode, so the file stays empty if a mode of the user has survived a reboot.
touch "$LOCAL_D/docker.ini" # CouchDB saves settings in the last file, which must not be ours
: >"$LOCAL_D/00-start-closed.ini"
grep -Eq '^maintenance_mode *= *(true|nolb)' "$LOCAL_D"/*.ini ||
  printf '%s\n' '[couchdb]' 'maintenance_mode = true' '[couchdiscover]' 'maintenance = start' >"$LOCAL_D/00-start-closed.ini"

# Starts CouchDB in maintenance mode on a new volume, because peers would read the empty copies of a lost volume at once.
# Shard files do not make a volume an old one, because peers create them again in the emptied folder of a running pod.
# The hidden file keeps the volume "new" until couchdiscover has succeeded on it, and the container idle deletes it.
if [ ! -e "$folder/_dbs.couch" ] || [ -e "$DATA/.new-volume" ]; then
  touch "$DATA/.new-volume"
  truncate -s 0 "$LOCAL_D/docker.ini" # CouchDB saves settings there, and after a reboot, they could end the mode
  printf '%s\n' '[couchdb]' 'maintenance_mode = true' '[couchdiscover]' 'new_volume = true' >"$LOCAL_D/00-new-volume.ini"
fi

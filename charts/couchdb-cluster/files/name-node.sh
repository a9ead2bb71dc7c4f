# Writes the node's name into a file for Erlang, which can only find the pod's full host name through an IPv4 address.
# The kubelet's hosts file has that name, with the cluster's domain, in a line "ADDRESS FULL-NAME POD".
while read -r _ full short; do
  [ "$short" != "$POD" ] || echo "-name couchdb@$full" >"$LOCAL_D/name.args"
done </etc/hosts
[ -s "$LOCAL_D/name.args" ] || refuse "/etc/hosts has no full host name for $POD, so its node would have no name."

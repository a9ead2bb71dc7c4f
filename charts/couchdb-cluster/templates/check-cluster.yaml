{{- /*
This template renders nothing. It stops Helm if the cluster shows that this revision would destroy or hide data.

The hooks refuse the same, and more. But --no-hooks skips them, and several procedures need that option. So each danger
that Kubernetes' objects prove is refused here too. Under Argo CD, `lookup` finds nothing, which leaves it to the hooks.
We read only what _skips.tpl explains.
*/}}
{{- $name := include "couchdb-cluster.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $pvcs := (lookup "v1" "PersistentVolumeClaim" $namespace "").items | default list }}
{{- $live := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $ownLabel := "couchdiscover/statefulset" }}

{{- /* A deleted PVC lasts only as long as its pod, and an upgrade can replace every pod. */}}
{{- $deleted := list }}
{{- $hasOwnVolume := false }}
{{- $leftOver := list }}
{{- range $pvcs }}
  {{- $hasData := or (dig "spec" "volumeName" "" .) (dig "spec" "dataSource" "" .) }}
  {{- if regexMatch (printf "^data-%s-[0-9]+$" (regexQuoteMeta $name)) .metadata.name }}
    {{- $hasOwnVolume = or $hasOwnVolume $hasData }}
    {{- $ordinal := splitList "-" .metadata.name | last | int }}
    {{- $couldHavePod := or (not $live) (lt $ordinal (max (dig "spec" "replicas" 0 $live) $.Values.replicas)) }}
    {{- if and .metadata.deletionTimestamp $couldHavePod }}
      {{- $deleted = append $deleted .metadata.name }}
    {{- end }}
  {{- else if and $hasData (hasPrefix "database-storage-" .metadata.name) (eq (dig "labels" "release" "" .metadata) $.Release.Name) }}
    {{- $leftOver = append $leftOver .metadata.name }}
  {{- end }}
{{- end }}
{{- if $deleted }}
{{- fail (printf "PVCs are being deleted: %s. Their data can be destroyed as soon as their pods stop. Stop no pod, and follow docs/how-to/volumes.md#rescue-deleted-pvcs." (join ", " $deleted)) }}
{{- end }}

{{- if and $live (not (dig "labels" $ownLabel "" $live.metadata)) }}
{{- fail (printf "StatefulSet %s is not from this chart, which cannot take it over. Nothing was changed. Follow docs/how-to/migrate.md." $name) }}
{{- end }}
{{- if and $leftOver (not $hasOwnVolume) }}
{{- fail (printf "The official chart has left PVCs of this release: %s. Clients would get an empty cluster. Follow docs/how-to/migrate.md." (join ", " $leftOver)) }}
{{- end }}

{{- if not $live }}
  {{- /* Helm deletes the StatefulSet of the former alias. */}}
  {{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
    {{- $isOfRelease := eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
    {{- if and $isOfRelease (dig "labels" $ownLabel "" .metadata) (not $.Values.besideOtherClusters) }}
    {{- fail (printf "Release %s has CouchDB in StatefulSet %s, not in %s. A changed alias would replace it with an empty cluster. Restore the alias, or set besideOtherClusters if the release keeps both clusters." $.Release.Name .metadata.name $name) }}
    {{- end }}
  {{- end }}

  {{- /* A new StatefulSet adopts the pods that `kubectl delete --cascade=orphan` has left, and removes those beyond its replicas. */}}
  {{- $needed := 0 }}
  {{- range (lookup "discovery.k8s.io/v1" "EndpointSlice" $namespace "").items }}
    {{- if eq (dig "labels" "kubernetes.io/service-name" "" .metadata) (printf "%s-nodes" $name) }}
      {{- range .endpoints }}
        {{- if and .targetRef (not (dig "conditions" "terminating" false .)) }}
          {{- $needed = splitList "-" .targetRef.name | last | int | add1 | max $needed }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- if gt (int $needed) (int .Values.replicas) }}
  {{- fail (printf "StatefulSet %s does not exist, but its pods still run. With %v replicas, some would be removed without a drain. Use %v replicas first, and then scale down." $name .Values.replicas $needed) }}
  {{- end }}
{{- end }}

{{/*
Decides which hooks have nothing to do in this installation or upgrade, because each Job costs five seconds or more,
even if it finds no work. Only this template and check-cluster.yaml read the cluster.

A hook is skipped only on positive evidence. If `lookup` finds nothing, as under Argo CD and in `helm template`, all
hooks run. Helm fails if a lookup is forbidden, so we read only ConfigMaps, which Helm needs anyway, and what the hooks'
Roles may read: Kubernetes lets a deployer grant only the permissions that it has itself.

Takes `root` (this chart's context), `chart` (the result of couchdb-cluster.hooks), and the credentials hook's
`variables`. Returns JSON with:

  hooks    the hooks to skip, a list of "credentials", "drain" and "join"
  receipt  the data for couchdb-cluster.receipt. It is missing if the cluster cannot be read
*/}}
{{- define "couchdb-cluster.skips" -}}
{{- $values := .root.Values }}
{{- $release := .root.Release }}
{{- $name := include "couchdb-cluster.name" .root }}
{{- $result := dict "hooks" list }}

{{- /* A list without items still has a `kind`, so an empty result means that the cluster cannot be read. */}}
{{- $pvcs := lookup "v1" "PersistentVolumeClaim" $release.Namespace "" }}
{{- if $pvcs }}
{{- $live := lookup "apps/v1" "StatefulSet" $release.Namespace $name }}
{{- $wanted := include (print .root.Template.BasePath "/statefulset.yaml") .root | fromYaml }}

{{- /*
The checksums leave out values that do not reach the hooks or the pods, such as a parent chart's `global`, which could
contain passwords. `generation` allows for one change of the StatefulSet, because this revision may make one.
*/}}
{{- $hookInputs := list .root.Chart.Version $values.replicas $values.image $values.couchdbVersion .variables (omit .chart.Values "global") }}
{{- /*
After a changed setting, each pod verifies its own node before the rollout goes on, which leaves the join hook nothing
to do. So we leave `config` out of the pods' checksum, except for the settings that concern the cluster as a whole.
*/}}
{{- $_ := unset $wanted.spec.template.metadata.annotations "checksum/config" }}
{{- $podInputs := list $wanted.spec (pick ($values.config | default dict) "cluster" "admins") (include "couchdb-cluster.uuid" .root) }}
{{- $receipt := dict
  "revision" (toString $release.Revision)
  "uid" (dig "metadata" "uid" "" $live)
  "generation" (dig "metadata" "generation" 0 $live | add1 | toString)
  "hooks" (toJson $hookInputs | sha256sum)
  "pods" (toJson $podInputs | sha256sum)
}}
{{- $_ := set $result "receipt" $receipt }}

{{- if $release.IsInstall }}
  {{- /* Without traces of an earlier installation, the drain hook has nothing to drain or to refuse. */}}
  {{- $isFirst := not $live }}
  {{- range $pvcs.items }}
    {{- $isFirst = and $isFirst (not (contains (printf "-%s-" $name) .metadata.name)) }}
  {{- end }}
  {{- range (lookup "apps/v1" "StatefulSet" $release.Namespace "").items }}
    {{- $owners := list (dig "annotations" "meta.helm.sh/release-name" "" .metadata) (dig "labels" "app.kubernetes.io/instance" "" .metadata) (dig "labels" "release" "" .metadata) }}
    {{- $isFirst = and $isFirst (not (has $release.Name $owners)) }}
  {{- end }}

  {{- /*
  New pods form and verify the cluster by themselves. The join hook is still needed in these cases:
  - If a node may store only a part of the data, the hook records that each node has its share. Otherwise a later
    upgrade would start to move data.
  - Helm should not return before `databases` exist, and it does not wait for an ordinary Job.
  - With clusterState=existing, the pods refuse to form a cluster, and the hook makes Helm show why.
  - Variables for couchdiscover could ask for anything.
  */}}
  {{- $mayStoreParts := or (gt (int $values.replicas) 3) ($values.config | default dict).cluster }}
  {{- $needsJoin := or $mayStoreParts $values.databases (eq .chart.Values.clusterState "existing") $values.couchdiscover.env }}
  {{- if $isFirst }}
    {{- $_ := set $result "hooks" (empty $needsJoin | ternary (list "drain" "join") (list "drain")) }}
  {{- end }}

{{- else if $live }}
  {{- $stored := lookup "v1" "ConfigMap" $release.Namespace (include "couchdb-cluster.receiptName" .chart) }}
  {{- $last := $stored.data | default dict }}

  {{- /* A failed upgrade, a rollback and --no-hooks all use up a revision number without writing a receipt. */}}
  {{- $followsSuccess := eq ($last.revision | default "") (sub $release.Revision 1 | toString) }}

  {{- /*
  A revision that creates the StatefulSet cannot know its uid, but writes its receipt afterwards. The generation
  reveals a `kubectl scale` that was taken back, which counts as two changes.
  */}}
  {{- $isSameStatefulSet := and
    (has $last.uid (list "" $live.metadata.uid))
    (ge (dig "metadata" "creationTimestamp" "" $stored) $live.metadata.creationTimestamp)
    (le (int $live.metadata.generation) (int $last.generation))
  }}

  {{- $status := $live.status | default dict }}
  {{- $isSettled := eq (int $status.observedGeneration) (int $live.metadata.generation) }}
  {{- range list $live.spec.replicas $status.replicas $status.updatedReplicas $status.readyReplicas }}
    {{- $isSettled = and $isSettled (eq (int .) (int $values.replicas)) }}
  {{- end }}

  {{- $keepsImage := false }}
  {{- range $live.spec.template.spec.initContainers }}
    {{- $keepsImage = or $keepsImage (and (eq .name "couchdb") (eq .image $values.image)) }}
  {{- end }}

  {{- /* We only test whether each key has a value. Nothing of a Secret may get into the result. */}}
  {{- $hasCredentials := or (include "couchdb-cluster.uuid" .root) (lookup "v1" "ConfigMap" $release.Namespace (printf "%s-uuid" $name)) }}
  {{- range include "couchdb-cluster.secretKeys" .root | fromJson }}
    {{- $hasCredentials = and $hasCredentials (dig "data" .key "" (lookup "v1" "Secret" $release.Namespace .name) | empty | not) }}
  {{- end }}

  {{- if and $followsSuccess $isSameStatefulSet $isSettled $keepsImage $hasCredentials (eq $last.hooks $receipt.hooks) }}
    {{- /* If the pods change in more than a setting, the join hook waits for the rollout, and verifies its result. */}}
    {{- $_ := set $result "hooks" (eq $last.pods $receipt.pods | ternary (list "credentials" "drain" "join") (list "credentials" "drain")) }}
  {{- end }}
{{- end }}
{{- end }}
{{- toJson $result }}
{{- end }}

{{/*
The receipt, a ConfigMap from which the next upgrade learns that this revision has succeeded with its hooks. Takes
`chart`, and `data` from couchdb-cluster.skips.

It is a hook whose weight puts it after all others, including a parent chart's, so Helm writes it only if nothing has
failed. A second hook with the same name replaces it, and is then deleted, at two moments:

* Before all other hooks of an upgrade or a rollback. If Helm is killed during a drain, people delete the Secret of the
  pending revision. The next upgrade then gets the same number, and would take the old receipt for a recent one.
* After an uninstallation, because Helm does not delete hooks by itself.
*/}}
{{- define "couchdb-cluster.receipt" -}}
{{- if .data }}
{{- $name := include "couchdb-cluster.receiptName" .chart }}
{{- $removal := dict
  "helm.sh/hook" "pre-upgrade,pre-rollback,post-delete"
  "helm.sh/hook-weight" "-1000000"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded"
}}
{{- $creation := dict
  "helm.sh/hook" "post-install,post-upgrade"
  "helm.sh/hook-weight" "1000000"
  "helm.sh/hook-delete-policy" "before-hook-creation"
}}
---
apiVersion: v1
kind: ConfigMap
{{ include "couchdiscover.metadata" (dict "chart" .chart "name" $name "annotations" $removal) }}
---
apiVersion: v1
kind: ConfigMap
{{ include "couchdiscover.metadata" (dict "chart" .chart "name" $name "annotations" $creation) }}
data:
  {{- toYaml .data | nindent 2 }}
{{- end }}
{{- end }}

{{/* Takes the result of couchdb-cluster.hooks. */}}
{{- define "couchdb-cluster.receiptName" -}}
{{ include "couchdiscover.name" . }}-receipt
{{- end }}

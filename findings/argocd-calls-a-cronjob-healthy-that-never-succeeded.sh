#!/usr/bin/env bash
# Argo CD 3.4.3: a CronJob whose runs have all failed is Healthy, while one that has succeeded once is Degraded.
#
# Argo CD compares the time of the last success with that of the last scheduled run. A CronJob that has never succeeded
# has no such time, so its failures go unnoticed. That is the CronJob which was broken from its first day.
#
# Seen, after a scheduled run has failed:
#   one earlier success: Degraded
#   no success at all: Healthy
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
micromamba create --yes --quiet --prefix "$dir/conda" --override-channels -c conda-forge argocd-cli=3.4.3 >/dev/null
echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: argocd-cm, namespace: default}}' >"$dir/settings.yaml"

judge() { # LABEL STATUS
    cat >"$dir/cronjob.yaml" <<END
apiVersion: batch/v1
kind: CronJob
metadata: {name: nightly}
spec: {schedule: "0 3 * * *"}
status: $2
END
    health=$(HOME=$dir "$dir/conda/bin/argocd" admin settings resource-overrides health "$dir/cronjob.yaml" \
        --argocd-cm-path "$dir/settings.yaml" 2>/dev/null | sed -n 's/^STATUS: //p')
    echo "$1: $health" | tee -a "$dir/seen"
}
judge "one earlier success" '{lastScheduleTime: "2026-01-02T03:00:00Z", lastSuccessfulTime: "2026-01-01T03:00:10Z"}'
judge "no success at all" '{lastScheduleTime: "2026-01-02T03:00:00Z"}'

diff - "$dir/seen" <<'EOF'
one earlier success: Degraded
no success at all: Healthy
EOF

#!/usr/bin/env bash
# kind-worker.sh on|off NAME: starts a worker of kind again, or cuts its power.
set -euo pipefail
if [[ $1 == on ]]; then "$ENGINE" start "$2"; else "$ENGINE" kill "$2"; fi

#!/usr/bin/env bash
# Runs scenarios on real processes and writes reports to chaos-out/. Run by `make chaos`.
#
# Usage: chaos.sh VATRA_CHAOS "PARALLEL_SCENARIO..." "EXCLUSIVE_SCENARIO..." [RUN_OPTION...]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

vatra_chaos=$1
read -ra parallel <<<"$2"
read -ra exclusive <<<"$3"
options=("${@:4}")

run() {
  "$vatra_chaos" run --backend netns --skip-unable --report chaos-out "${options[@]}" "$@"
}

status=0
run --jobs $((3 * $(nproc))) "${parallel[@]}" || status=$?

# Status 4 is a failure of the harness itself, after which there is no point in continuing.
if [ "$status" -ne 4 ]; then
  run "${exclusive[@]}"
fi
exit "$status"

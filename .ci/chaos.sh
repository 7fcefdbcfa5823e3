#!/usr/bin/env bash
# Runs scenarios on real processes and writes reports to chaos-out/. Run by `make chaos`.
#
# Usage: chaos.sh [RUN_OPTION...]
source "$(dirname "${BASH_SOURCE[0]}")/environment.sh"

options=("$@")
# Scenarios with a performance target or with many consumers, which need the host to themselves.
exclusive=(chaos-tests/scenarios/{big-heal,cable-cut,cnw-replay,full-partition,site-swarm}.toml)
# Starting the longest scenarios first keeps them from running on their own at the end.
parallel=(chaos-tests/scenarios/{urgent-first,power-cuts,satellite}.toml)
for scenario in chaos-tests/scenarios/*.toml; do
  if [[ " ${exclusive[*]} ${parallel[*]} " != *" $scenario "* ]]; then
    parallel+=("$scenario")
  fi
done

run() {
  "$out/release/vatra-chaos" run --backend netns --skip-unable --report chaos-out "${options[@]}" "$@"
}

status=0
run --jobs $((3 * $(nproc))) "${parallel[@]}" || status=$?

# Status 4 is a failure of the harness itself, after which there is no point in continuing.
if [ "$status" -ne 4 ]; then
  run "${exclusive[@]}"
fi
exit "$status"

#!/usr/bin/env bash
# Checks that the two builds of the simulator in DIRECTORY produce identical histories, then runs the seeds from FIRST
# to LAST with the optimised one. Run by `make sim-builds`.
#
# Usage: compare-histories.sh DIRECTORY SEEDS_COMPARED FIRST LAST
set -euo pipefail

directory=$1
compared=$2
first=$3
last=$4

histories() {
  "$1" sim seeds "0..$compared" --json 2>/dev/null | sed 's/"wall_s":[^,}]*//'
}

histories "$directory/vatra-chaos" >"$directory/debug"
histories "$directory/vatra-chaos-optimised" >"$directory/optimised"

test "$(wc -l <"$directory/debug")" -eq "$compared"
diff "$directory/debug" "$directory/optimised"
echo "$compared seeds produce identical histories in both builds"

if [ "$last" -gt "$first" ]; then
  "$directory/vatra-chaos-optimised" sim seeds "$first..$last"
fi

#!/usr/bin/env bash
# Checks that two builds of the simulator produce identical histories, then runs the seeds from FIRST to LAST with the
# more optimised one. Run by `make sim-builds` and by the nightly workflow.
#
# Usage: sim-builds.sh FIRST LAST
source "$(dirname "${BASH_SOURCE[0]}")/environment.sh"

seeds=$1..$2
compared=25
directory=$out/sim-builds

histories() {
  "$1" sim seeds "0..$compared" --json 2>/dev/null | sed 's/"wall_s":[^,}]*//'
}

mkdir -p "$directory"
"${cargo[@]}" build --locked "${simulator[@]}" --bin vatra-chaos
cp "$out/debug/vatra-chaos" "$directory/vatra-chaos"
"${cargo[@]}" build --locked "${simulator[@]}" --bin vatra-chaos --config chaos-tests/optimised.toml
mv "$out/debug/vatra-chaos" "$directory/vatra-chaos-optimised"

histories "$directory/vatra-chaos" >"$directory/debug"
histories "$directory/vatra-chaos-optimised" >"$directory/optimised"

test "$(wc -l <"$directory/debug")" -eq "$compared"
diff "$directory/debug" "$directory/optimised"
echo "$compared seeds produce identical histories in both builds"

"$directory/vatra-chaos-optimised" sim seeds "$seeds"

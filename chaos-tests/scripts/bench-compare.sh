#!/usr/bin/env bash
# Benchmarks the optimised build against that of another commit, which it builds once and keeps.
# Run by `make bench-compare`.
#
# Usage: bench-compare.sh COMMIT [BENCHMARK_OPTION...]
source "$(dirname "${BASH_SOURCE[0]}")/environment.sh"

commit=$(git rev-parse "$1^{commit}")
base=$out/bench-base/$commit

if [ ! -x "$base" ]; then
  tree=$(mktemp -d)
  trap 'rm -rf "$tree"' EXIT

  git archive "$commit" | tar -x -C "$tree"
  (cd "$tree" && "${cargo[@]}" build --release --locked -p vatra --target-dir target)
  install -D "$tree/target/release/vatra" "$base"
fi

python3 -B chaos-tests/clients/compare_builds.py --base "$base" --vatra "$out/release/vatra" "${@:2}"

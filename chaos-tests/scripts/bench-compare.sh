#!/usr/bin/env bash
# Benchmarks the dist build in TARGET_DIRECTORY against that of another commit, which it builds once and keeps.
# Run by `make bench-compare`.
#
# Usage: bench-compare.sh TARGET_DIRECTORY COMMIT [BENCHMARK_OPTION...]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

out=$1
commit=$(git rev-parse "$2^{commit}")
base=$out/bench-base/$commit
read -ra cargo <<<"${CARGO:-cargo}"

if [ ! -x "$base" ]; then
  tree=$(mktemp -d)
  trap 'rm -rf "$tree"' EXIT

  git archive "$commit" | tar -x -C "$tree"
  (cd "$tree" && "${cargo[@]}" build --profile dist --locked -p vatra --target-dir target)
  install -D "$tree/target/dist/vatra" "$base"
fi

python3 -B chaos-tests/clients/compare_builds.py --base "$base" --vatra "$out/dist/vatra" "${@:3}"

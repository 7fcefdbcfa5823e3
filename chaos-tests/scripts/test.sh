#!/usr/bin/env bash
# Runs the test suite, with nextest if it is installed. Run by `make test`.
#
# Usage: test.sh TARGET_DIRECTORY TEST_THREADS CARGO_OPTION...
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

out=$1
threads=$2
options=("${@:3}")
read -ra cargo <<<"${CARGO:-cargo}"

# The process tests start this binary.
build_vatra() {
  if [ ! -x "$out/debug/vatra" ]; then
    "${cargo[@]}" build "${options[@]}" --bin vatra
  fi
}

if ! "${cargo[@]}" nextest --version >/dev/null 2>&1; then
  "${cargo[@]}" test "${options[@]}" --no-run
  build_vatra
  exec "${cargo[@]}" test "${options[@]}"
fi

"${cargo[@]}" nextest run "${options[@]}" --no-run
build_vatra

# nextest does not run doctests.
"${cargo[@]}" test "${options[@]}" --doc --quiet
exec "${cargo[@]}" nextest run "${options[@]}" --test-threads "$threads" ${CI:+--profile ci}

#!/usr/bin/env bash
# Runs the test suite, with nextest if it is installed. Run by `make test`.
#
# Usage: test.sh TEST_THREADS CARGO_OPTION...
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

threads=$1
options=("${@:2}")
read -ra cargo <<<"${CARGO:-cargo}"

list_skipped() {
  if [ -s "$VATRA_SKIP_LOG" ]; then
    echo "These tests could not run on this host, and are counted as passed:"
    sort -u "$VATRA_SKIP_LOG"
  fi
}

rm -f "$VATRA_SKIP_LOG"
trap list_skipped EXIT

if ! "${cargo[@]}" nextest --version >/dev/null 2>&1; then
  "${cargo[@]}" test "${options[@]}" --no-fail-fast
  exit
fi

"${cargo[@]}" nextest run "${options[@]}" --no-run

# nextest does not run doctests.
"${cargo[@]}" test "${options[@]}" --doc --quiet
"${cargo[@]}" nextest run "${options[@]}" --test-threads "$threads" ${CI:+--profile ci}

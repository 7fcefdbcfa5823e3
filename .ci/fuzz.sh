#!/usr/bin/env bash
# Builds the fuzz targets, and runs each for SECONDS. With 0 seconds, it only builds them. Run by `make fuzz`.
#
# Usage: fuzz.sh SECONDS [TARGET]
source "$(dirname "${BASH_SOURCE[0]}")/environment.sh"

seconds=$1
fuzz_dir=(--fuzz-dir chaos-tests/fuzz)
# Sanitizers require a nightly toolchain, and the workspace forbids unsafe code.
build=("${fuzz_dir[@]}" --sanitizer none --release)

"$scripts/setup.sh" g++
install_crate cargo-fuzz 0.13.2

# Cargo keeps the versions in the copied lock file and adds libFuzzer.
cp Cargo.lock chaos-tests/fuzz/Cargo.lock
"${cargo[@]}" fuzz build "${build[@]}"
if [ "$seconds" -eq 0 ]; then
  exit
fi

status=0
for target in ${2:-$("${cargo[@]}" fuzz list "${fuzz_dir[@]}")}; do
  "${cargo[@]}" fuzz run "${build[@]}" "$target" -- \
    -max_total_time="$seconds" -timeout=10 -rss_limit_mb=2048 -print_final_stats=1 || status=1
done
exit "$status"

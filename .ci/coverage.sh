#!/usr/bin/env bash
# Measures the coverage of the tests in PACKAGE that match a nextest FILTER. Either can be empty. Run by `make coverage`.
#
# Usage: coverage.sh PACKAGE FILTER
source "$(dirname "${BASH_SOURCE[0]}")/environment.sh"

package=$1
filter=${2:-all()}
reported=()

install_crate cargo-nextest 0.9.143
install_crate cargo-llvm-cov 0.8.5

# The process tests need the `vatra` binary, so their package is selected with a filter on the whole workspace.
case $package in
"" | chaos-tests | vatra-sim)
  "$scripts/install-tools.sh" tests
  build=(--locked "${simulator[@]}" --lib --bins --test '*')
  ;;
*)
  build=(--locked -p "$package" --all-features)
  reported=(-p "$package")
  ;;
esac

# A process normally writes its counters at exit, but tests end most nodes with SIGKILL. In LLVM's continuous mode (`%c`,
# which needs relocatable counters on Linux), the counters live in a memory-mapped file and survive that.
export LLVM_PROFILE_FILE_NAME=vatra-%4m%c.profraw
export RUSTFLAGS="${RUSTFLAGS:-} -C llvm-args=-runtime-counter-relocation"

"${cargo[@]}" llvm-cov nextest "${build[@]}" --run-ignored all -E "${package:+package(=$package) and }($filter)" \
  --ignore-filename-regex chaos-tests/ --ignore-run-fail --html
"${cargo[@]}" llvm-cov report "${reported[@]}" --ignore-filename-regex chaos-tests/

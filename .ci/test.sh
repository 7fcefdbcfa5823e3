#!/usr/bin/env bash
# Runs one of the two parts of the test suite, with nextest if it is installed. No test is in both.
#
# Usage: test.sh quick|rest
#
# `quick` is `make test`. It reuses the demo's build, and needs neither root nor another program. `rest` is what
# `make test-all` adds.
source "$(dirname "${BASH_SOURCE[0]}")/environment.sh"

# The process tests that prove the main job. `rest` runs the others.
quick_process_tests=(partitions:: restarts:: streams:: sealing:: markers::)
# `rest` runs this many of the simulator's first 500 seeds.
seeds=30

log=$out/test-$1.log
export VATRA_SKIP_LOG=$out/test-$1.skipped
failed_steps=()

# CI needs the simulator's build anyway, and finishes sooner if every test uses that one.
build=(--locked)
if [ -n "${VATRA_TEST_OPTIMISED:-}" ]; then
  build+=("${simulator[@]}")
  simulator=()
fi

# Runs Cargo with the arguments, and keeps its output for the summary.
run() {
  "${cargo[@]}" "$@" 2>&1 | tee -a "$log" || failed_steps+=("cargo $*")
}

# Runs tests. The arguments select targets and, after `--`, the tests in them.
run_tests() {
  if "${cargo[@]}" nextest --version >/dev/null 2>&1; then
    run nextest run "${build[@]}" --test-threads $((2 * $(nproc))) "$@"
  else
    run test "${build[@]}" --no-fail-fast "$@"
  fi
}

run_seeds() {
  echo "vatra-chaos sim seeds $*"
  "$out/debug/vatra-chaos" sim seeds "$@" || failed_steps+=("vatra-chaos sim seeds $*")
}

quick() {
  # Stop at a compiler error, instead of reporting it once for each step.
  "${cargo[@]}" test "${build[@]}" --no-run --tests

  run test "${build[@]}" --doc --quiet
  run_tests --tests
  run_tests --test lab -- "${quick_process_tests[@]}"
}

process_tests() {
  run_tests --test lab -- $(printf -- '--skip %s ' "${quick_process_tests[@]}")
}

simulator_tests() {
  # This step also replaces target/debug/vatra-chaos with the optimised program, which runs the seeds.
  run_tests "${simulator[@]}" --test sim --test scenarios

  # The commit selects the seeds, so that a failure can be reproduced and successive commits cover them all.
  local commit first
  commit=$(git rev-parse HEAD 2>/dev/null || echo 0)
  first=$((16#${commit:0:7} % (500 - seeds + 1)))
  run_seeds "$first..$((first + seeds))" --kept chaos-tests/seeds
}

# The process tests wait for much of their time, and the simulator's results do not depend on how fast it runs. It
# therefore runs beside them, at the lowest priority.
simulator_beside_process_tests() {
  local output=$out/test-simulator.log simulation

  # Cargo compiles under a lock, for which the process tests would have to wait.
  "${cargo[@]}" test "${build[@]}" --no-run --test lab --test sim --test scenarios
  (
    renice -n 19 -p "$BASHPID" >/dev/null
    log=/dev/null failed_steps=()
    simulator_tests
    [ "${#failed_steps[@]}" -eq 0 ]
  ) >"$output" 2>&1 &
  simulation=$!

  process_tests
  wait "$simulation" || failed_steps+=("the simulator's tests or seeds")
  tee -a "$log" <"$output"
}

rest() {
  run_tests --tests -- --ignored

  # With two builds, that of the simulator would replace programs that the process tests are running.
  if [ -n "${VATRA_TEST_OPTIMISED:-}" ]; then
    simulator_beside_process_tests
  else
    process_tests
    simulator_tests
  fi
}

# Adds up the results that the test runners have reported with the word $1.
total() {
  sed 's/\x1b\[[0-9;]*m//g' "$log" | grep -E '^(test result:| +Summary )' | grep -oE "[0-9]+ $1" |
    awk '{ sum += $1 } END { print sum + 0 }' || true
}

# A test cannot tell its runner that it could not run, so it returns early and lists itself in a file.
summarise() {
  local skipped
  skipped=$(cut -d ' ' -f 1 "$VATRA_SKIP_LOG" | sort -u | wc -l)
  if [ "$skipped" -gt 0 ]; then
    echo "These tests could not run on this host:"
    sort -u "$VATRA_SKIP_LOG"
  fi

  echo "$(($(total passed) - skipped)) passed, $(total '(failed|timed out)') failed, $skipped skipped"

  # A failed seed, a compiler error or a killed test binary is in no runner's count.
  if [ "${#failed_steps[@]}" -gt 0 ]; then
    printf 'FAILED: %s\n' "${failed_steps[@]}"
    return 1
  fi
}

mkdir -p "$out"
: >"$log"
: >"$VATRA_SKIP_LOG"

"$1"
summarise

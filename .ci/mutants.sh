#!/usr/bin/env bash
# Runs cargo-mutants on the guards in .cargo/mutants.toml, and fails if a mutant survives the quick tests of its crate.
#
# Usage: mutants.sh [CRATE]...
#
# It edits the working tree, so that it can reuse the build. The results are in target/mutants/CRATE/. MUTANTS_ARGS has
# further options for cargo-mutants, such as --iterate to repeat only the survivors.
source "$(dirname "${BASH_SOURCE[0]}")/environment.sh"

# Version 27.1.0 also mutates the fields of every struct in the workspace, whatever the list of guards says.
install_crate cargo-mutants 25.3.1
# Unlike `cargo test`, nextest can stop at the first failure.
install_crate cargo-nextest 0.9.143
export NEXTEST_PROFILE=mutants

if [ -n "$(git status --porcelain --untracked-files=no)" ]; then
  echo "commit your changes first, because an interrupted run can leave a mutant in the working tree" >&2
  exit 1
fi

crates=("$@")
if [ $# -eq 0 ]; then
  mapfile -t crates < <("${cargo[@]}" mutants --workspace --list | cut -d / -f 3 | uniq)
fi

# A property that fails for a mutant needs no smaller example, and must not leave its seed in the working tree.
export PROPTEST_MAX_SHRINK_ITERS=0 PROPTEST_DISABLE_FAILURE_PERSISTENCE=1 RUST_BACKTRACE=0

mkdir -p "$out/mutants"
failed=()

# Mutates the guards of the crate $2, and names the results $1. The other arguments are those of cargo-mutants.
mutate() {
  local name=$1 crate=$2
  shift 2

  # The two other packages keep the features of the whole workspace, as in `cargo unit`.
  echo "== $name"
  "${cargo[@]}" mutants --in-place --test-tool nextest --package "$crate" --output "$out/mutants/$name" \
    --cargo-arg=--package={vatra,vatra-features} ${MUTANTS_ARGS:-} "$@" || failed+=("$name")
}

for crate in "${crates[@]}"; do
  case $crate in
    # A core needs a simulated world around it.
    vatra-core) mutate "$crate" "$crate" --cargo-arg={--package=vatra-sim,--test=guards} ;;
    vatra-record) mutate "$crate" "$crate" --cargo-arg={--lib,--test=record} ;;
    vatra-formats) mutate "$crate" "$crate" --cargo-arg=--lib -- label:: blocklist:: ;;
    # The call list needs whole nodes, whose other tests would take too long for each mutant.
    vatra-node)
      mutate "$crate" "$crate" --cargo-arg=--lib --exclude '**/desk/**'
      mutate "$crate-calls" "$crate" --cargo-arg=--test=delivery --file '**/desk/**' -- calls::
      ;;
    *) mutate "$crate" "$crate" --cargo-arg=--lib ;;
  esac
done

if [ "${#failed[@]}" -gt 0 ]; then
  echo "FAILED: ${failed[*]}"
  exit 1
fi
echo "no mutant has survived"

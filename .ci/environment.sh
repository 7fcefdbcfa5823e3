# Settings and functions that the other scripts share. Sourcing this file also changes to the repository's root.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

scripts=.ci
read -ra cargo <<<"${CARGO:-cargo}"
out=$(realpath -m "${CARGO_TARGET_DIR:-target}")
rust_min=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)

# Options that optimise the simulator and the crates that it runs.
simulator=(--config chaos-tests/simulator.toml)

# Tools that Debian does not package. They are outside the tree so that `make clean` keeps them.
tools=${VATRA_TOOLS:-${XDG_CACHE_HOME:-${HOME:-/tmp}/.cache}/vatra-tools}
export PATH=$tools/bin:$PATH
export VATRA_CLIENT_TOOLS=$tools/clients/bin

# Installs the crate $1 in version $2 unless its program exists. An unoptimised build takes half the time, and is fast
# enough.
install_crate() {
  if ! command -v "$1" >/dev/null; then
    echo "installing $1 $2 into $tools"
    "${cargo[@]}" install "$1" --version "$2" --locked --quiet --debug --root "$tools"
  fi
}

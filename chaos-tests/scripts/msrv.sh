#!/usr/bin/env bash
# Runs `cargo check` with the given Rust version, which rustup installs if necessary. Run by `make msrv`.
#
# Usage: msrv.sh RUST_VERSION CARGO_OPTION...
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

version=$1
toolchain=()
if [[ "$(rustc --version)" != "rustc $version."* ]]; then
  toolchain=(rustup run --install "$version")
fi

"${toolchain[@]}" rustc --version

# Optimising build scripts and macros would only slow down a check.
"${toolchain[@]}" cargo check "${@:2}" --config 'profile.dev.package."*".opt-level=0'

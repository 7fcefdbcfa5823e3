#!/usr/bin/env bash
# Checks that the workspace compiles with the minimum Rust version in Cargo.toml, which rustup installs if necessary.
source "$(dirname "${BASH_SOURCE[0]}")/environment.sh"

"$scripts/setup.sh"
toolchain=()
if [[ "$(rustc --version)" != "rustc $rust_min."* ]]; then
  toolchain=(rustup run --install "$rust_min")
fi

"${toolchain[@]}" rustc --version
"${toolchain[@]}" cargo check --locked --all-targets --target-dir "$out/msrv"
"${toolchain[@]}" cargo check --locked --test lab --test scenarios --test sim --target-dir "$out/msrv"

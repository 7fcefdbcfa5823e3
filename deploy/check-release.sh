#!/usr/bin/env bash
# Checks that $TAG names the version in Cargo.toml, and that the changelog has a section for it.
# Run by `make release-check`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)

if [ "${TAG:-}" != "v$version" ]; then
  echo "TAG must be v$version, the version in Cargo.toml" >&2
  exit 1
fi

if ! grep -qF "## [$version]" CHANGELOG.md; then
  echo "CHANGELOG.md has no section \"## [$version]\"" >&2
  exit 1
fi

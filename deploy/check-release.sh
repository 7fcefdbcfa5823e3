#!/usr/bin/env bash
# Checks that TAG names the version in Cargo.toml, and that this version has a section in the changelog and a fixture.
#
# Usage: check-release.sh [TAG]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)

if [ "${1:-v$version}" != "v$version" ]; then
  echo "the tag must be v$version, the version in Cargo.toml" >&2
  exit 1
fi

if ! grep -qxF "appVersion: \"$version\"" deploy/chart/Chart.yaml; then
  echo "appVersion in deploy/chart/Chart.yaml must be \"$version\", the version in Cargo.toml" >&2
  exit 1
fi

# The manual installs from a tag, which must be that of this release.
if grep -rnE -- '(--tag |vatra@)v[0-9]' README.md docs clients/python/README.md | grep -vF "v$version" >&2; then
  echo "these commands must install v$version, the version in Cargo.toml" >&2
  exit 1
fi

if ! grep -qF "## [$version]" CHANGELOG.md; then
  echo "CHANGELOG.md has no section \"## [$version]\"" >&2
  exit 1
fi

if [ ! -s "chaos-tests/fixtures/$version/redb.tar.zst" ]; then
  echo "version $version has no fixture; run: python3 -B chaos-tests/fixtures/freeze.py target/debug/vatra" >&2
  exit 1
fi

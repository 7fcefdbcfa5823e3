#!/usr/bin/env bash
# Installs the Python client into a temporary directory and imports it. Run by `make python-check`.
#
# Usage: check-python-package.sh PIP
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

pip=$1
target=$(mktemp -d)
trap 'rm -rf "$target"' EXIT

"$pip" install --quiet --disable-pip-version-check --no-build-isolation --no-index --target "$target" ./clients/python

cd "$target"
test -f vatra/py.typed
python3 -c 'from vatra import Site'

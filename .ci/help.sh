#!/usr/bin/env bash
# Lists the Makefile's targets that have a "## description" comment. Run by `make help`.
#
# Usage: help.sh EVERYDAY_TARGET...
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

describe() {
  printf '  make %-18s %s\n' "$1" "$(sed -n "s/^$1:.*## //p" Makefile)"
}

echo "Everyday targets:"
for target in "$@"; do
  describe "$target"
done

echo
echo "Other targets:"
for target in $(sed -n 's/^\([a-z-]*\):.*## .*/\1/p' Makefile | LC_ALL=C sort); do
  if [[ " $* " != *" $target "* ]]; then
    describe "$target"
  fi
done

#!/usr/bin/env bash
# Installs `vatra`, the manual, manual pages, shell completions and systemd units. Run by `make install`.
#
# Usage: install.sh VATRA PREFIX [DESTDIR]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

vatra=$1
prefix=$2
root=${3:-}$prefix
lib=$root/lib
share=$root/share

install -D -m 755 -t "$root/bin" "$vatra"
install -D -m 644 deploy/sysusers.conf "$lib/sysusers.d/vatra.conf"

install -d -m 755 "$lib/systemd/system"
for unit in deploy/*.service deploy/*.timer; do
  sed "s|@PREFIX@|$prefix|" "$unit" >"$lib/systemd/system/${unit#*/}"
done

find docs -type f -printf '%P\n' | while read -r page; do
  install -D -m 644 "docs/$page" "$share/doc/vatra/manual/$page"
done

install -d -m 755 "$share/man/man1"
"$vatra" man --out "$share/man/man1"

install -d -m 755 "$share/bash-completion/completions" "$share/zsh/site-functions" "$share/fish/vendor_completions.d"
"$vatra" completions bash >"$share/bash-completion/completions/vatra"
"$vatra" completions zsh >"$share/zsh/site-functions/_vatra"
"$vatra" completions fish >"$share/fish/vendor_completions.d/vatra.fish"

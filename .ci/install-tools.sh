#!/usr/bin/env bash
# Installs sets of third-party programs: Debian packages, and pinned tools in a directory outside the tree.
#
# Usage: install-tools.sh tests|chaos|browser|console|python...
#
# The file `installed` in each directory records the pinned versions. Nothing is installed while they are unchanged.
source "$(dirname "${BASH_SOURCE[0]}")/environment.sh"

chaos_packages=(iproute2 nftables libnbd-bin libfaketime e2fsprogs fuse3 mount procps)
browser_packages=(chromium chromium-driver)
peer_packages=(openssl rsyslog rsyslog-gnutls tinyproxy-bin nginx haproxy unbound prometheus prometheus-alertmanager strace age zstd curl)
syslog_ng_libraries=(libglib2.0-0 libivykis0 libjson-c5 libnet1 libpcre3 libwrap0)
installer_packages=(python3-venv)
if ! command -v npm >/dev/null; then
  installer_packages+=(npm)
fi

# Everything that `make test-all` runs.
install_tests() {
  "$scripts/setup.sh" "${chaos_packages[@]}" "${browser_packages[@]}" "${peer_packages[@]}" "${installer_packages[@]}" \
    "${syslog_ng_libraries[@]}"
  install_clients
  install_ntfy
  install_syslog_ng
}

install_chaos() {
  "$scripts/setup.sh" "${chaos_packages[@]}"
}

install_browser() {
  "$scripts/setup.sh" "${browser_packages[@]}" "${installer_packages[@]}"
  install_clients
}

# Third-party clients that test the API. Outside CI a failure is not an error, because their tests are then skipped.
install_clients() {
  local directory=$tools/clients
  local requirements=chaos-tests/clients/requirements.txt
  local npm_packages=(cloudevents@10.0.0 eventsource@5.1.9 @secvisogram/csaf-validator-lib@2.0.10 oidc-provider@9.17.0)
  local pins
  pins=$(cat "$requirements" && echo "${npm_packages[*]}")
  if cmp -s - "$directory/installed" <<<"$pins"; then
    return
  fi

  echo "installing test clients into $directory:"
  echo "  from PyPI: the packages in $requirements (Schemathesis, Selenium, STIX and MISP tools)"
  echo "  from npm: ${npm_packages[*]}"
  rm -rf "$directory"
  if python3 -m venv "$directory" &&
    "$directory/bin/pip" install --quiet -r "$requirements" &&
    npm install --silent --ignore-scripts --no-audit --prefix "$directory" "${npm_packages[@]}"; then
    echo "$pins" >"$directory/installed"
    return
  fi

  rm -rf "$directory"
  echo "failed to install the test clients: they require python3 with venv (Debian: python3-venv), PyPI and npm" >&2
  test -z "${CI:-}"
}

# The ntfy server for the paging tests, from conda-forge, because Debian 12 has no package.
install_ntfy() {
  local directory=$tools/clients
  local package=ntfy-2.21.0-h280c20c_0
  local sha256=c88c565cafd9e4b8071235e84c0bd3b2eef76eb709e036fb71cc5ffc5a8f2b85
  if [[ -e $directory/$package || $(uname -sm) != "Linux x86_64" ]]; then
    return
  fi

  echo "installing $package from conda-forge into $directory"
  local download
  download=$(mktemp -d)
  mkdir -p "$directory"
  if curl -fsSL -o "$download/archive" "https://conda.anaconda.org/conda-forge/linux-64/$package.conda" &&
    sha256sum --quiet -c <<<"$sha256  $download/archive" &&
    python3 -m zipfile -e "$download/archive" "$download" &&
    tar --zstd -xf "$download/pkg-$package.tar.zst" -C "$directory" bin/ntfy; then
    touch "$directory/$package"
  else
    echo "failed to install ntfy: it requires curl, python3 and zstd" >&2
  fi

  rm -rf "$download"
  test -e "$directory/$package" || test -z "${CI:-}"
}

# Debian's package conflicts with rsyslog, so it is only unpacked.
install_syslog_ng() {
  local directory=$tools/clients/syslog-ng
  if [[ -e $directory/usr/sbin/syslog-ng ]]; then
    return
  fi

  echo "unpacking Debian's syslog-ng-core into $directory"
  local download
  download=$(mktemp -d)
  mkdir -p "$directory"
  if ! (cd "$download" && apt-get download -qq syslog-ng-core 2>/dev/null && dpkg-deb -x ./*.deb "$directory"); then
    echo "failed to download syslog-ng-core: it requires current package lists (apt-get update)" >&2
  fi

  rm -rf "$download"
  test -e "$directory/usr/sbin/syslog-ng" || test -z "${CI:-}"
}

install_console() {
  local directory=$tools/console
  local project=crates/service/vatra-console/console-dev
  if cmp -s "$project/package-lock.json" "$directory/installed"; then
    return
  fi

  "$scripts/setup.sh" "${installer_packages[@]}"
  echo "installing the console's development tools: TypeScript, openapi-typescript and Biome"
  rm -rf "$directory"
  mkdir -p "$directory"
  cp "$project/package.json" "$project/package-lock.json" "$directory"
  (cd "$directory" && npm ci --loglevel=error --ignore-scripts --no-audit --no-fund)
  cp "$project/package-lock.json" "$directory/installed"
}

install_python() {
  local directory=$tools/python
  local requirements=clients/python/requirements-dev.txt
  if cmp -s "$requirements" "$directory/installed"; then
    return
  fi

  "$scripts/setup.sh" python3-venv
  echo "installing the Python development tools: ruff, mypy and flit"
  rm -rf "$directory"
  python3 -m venv "$directory"
  "$directory/bin/pip" install --quiet --disable-pip-version-check -r "$requirements"
  cp "$requirements" "$directory/installed"
}

for set in "$@"; do
  "install_$set"
done

#!/usr/bin/env bash
# Installs missing Debian packages, or lists them if it lacks the privileges, and checks the Rust version.
#
# Usage: setup.sh [PACKAGE...]
#
# Every build needs the compiler's packages. The script continues if it cannot install those in the arguments.
source "$(dirname "${BASH_SOURCE[0]}")/environment.sh"

required=(gcc libc6-dev make)
optional=("$@")

missing_required=()
missing_optional=()
as_root=()

is_installed() {
  dpkg-query -W -f='${db:Status-Abbrev}' "$1" 2>/dev/null | grep -q '^ii'
}

find_missing() {
  if ! command -v dpkg-query >/dev/null; then
    for tool in gcc make; do
      command -v "$tool" >/dev/null || missing_required+=("$tool")
    done
    return
  fi

  for package in "${required[@]}"; do
    is_installed "$package" || missing_required+=("$package")
  done
  for package in "${optional[@]}"; do
    is_installed "$package" || missing_optional+=("$package")
  done
}

# Succeeds if apt-get can run as root without a password. Sets `as_root` if that takes sudo.
can_install() {
  command -v apt-get >/dev/null || return 1
  if [ "$(id -u)" -eq 0 ]; then
    return 0
  fi

  command -v sudo >/dev/null && sudo -n true 2>/dev/null || return 1
  as_root=(sudo -n)
}

apt_get() {
  "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get "$@"
}

install_missing() {
  echo "setup: about to install these Debian packages and their dependencies, as root:"
  echo "${missing_required[@]}" "${missing_optional[@]}" | fold -s -w 96 | sed 's/^/  /'

  # Cancelling is safe now, but not once dpkg has started.
  if [ -t 0 ] && [ -z "${CI:-}" ]; then
    echo "setup: starting in 10 seconds; press Enter to start now, or Ctrl-C to cancel"
    read -r -t 10 || true
  fi

  apt_get update -qq || echo "setup: failed to update the package lists" >&2

  if [ "${#missing_optional[@]}" -gt 0 ]; then
    if ! apt_get install -y -qq --no-install-recommends "${missing_optional[@]}" >/dev/null; then
      echo "setup: continuing without ${missing_optional[*]}; tests that need these packages will report them as missing" >&2
    fi

    for service in nginx haproxy unbound prometheus prometheus-alertmanager; do
      if [[ " ${missing_optional[*]} " == *" $service "* ]]; then
        echo "setup: disabling the $service service, because the tests start their own"
        "${as_root[@]}" systemctl disable --now "$service" >/dev/null 2>&1 || true
      fi
    done
  fi

  if [ "${#missing_required[@]}" -gt 0 ]; then
    apt_get install -y -qq --no-install-recommends "${missing_required[@]}" >/dev/null
  fi
}

check_rust() {
  local url=https://www.rust-lang.org/tools/install
  if ! command -v "${cargo[@]}" >/dev/null; then
    echo "setup: cargo not found; Vatra requires Rust $rust_min or later, with cargo, clippy and rustfmt: $url" >&2
    exit 1
  fi

  local rust
  rust=$(rustc --version | awk '{ print $2 }')
  if [ "$(printf '%s\n%s\n' "$rust_min" "$rust" | sort -V | head -n 1)" != "$rust_min" ]; then
    echo "setup: Rust $rust is too old; Vatra requires Rust $rust_min or later: $url" >&2
    exit 1
  fi
}

find_missing

if [ "${#missing_required[@]}" -gt 0 ] || [ "${#missing_optional[@]}" -gt 0 ]; then
  if can_install; then
    install_missing
  elif [ "${#missing_required[@]}" -gt 0 ]; then
    echo "setup: please install: ${missing_required[*]}" >&2
    echo "setup: on Debian, as root: apt-get update && apt-get install ${missing_required[*]}" >&2
    exit 1
  else
    echo "setup: cannot install packages without root; continuing without ${missing_optional[*]}" >&2
  fi
fi

check_rust

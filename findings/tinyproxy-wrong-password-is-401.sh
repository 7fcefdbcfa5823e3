#!/usr/bin/env bash
# Component:  tinyproxy 1.11.1-2.1+deb12u1 (Debian 12), an HTTP proxy.
# Behaviour:  It responds to a CONNECT request with wrong proxy credentials with status 401.
# Expected:   RFC 9110, section 11.7.1, specifies 407 for a proxy, and tinyproxy does use 407 if the credentials are missing. A client that
#             checks only for 407 therefore reports a mistyped proxy password as an error of the destination.
# Workaround: Treat 401 in response to CONNECT like 407.
# Output:
#   no credentials: 407
#   wrong password: 401
set -euo pipefail
work=$(mktemp -d)
trap 'kill "${proxy:-}" 2>/dev/null; rm -rf "$work"' EXIT
cd "$work"
apt-get download -qq tinyproxy-bin=1.11.1-2.1+deb12u1 2>/dev/null
dpkg-deb -x tinyproxy-bin_*.deb .

port=$(python3 -c 'import socket; s = socket.create_server(("127.0.0.1", 0)); print(s.getsockname()[1])')
printf 'Port %s\nListen 127.0.0.1\nBasicAuth user right\n' "$port" > conf
usr/bin/tinyproxy -d -c conf >/dev/null 2>&1 &
proxy=$!

status() {
  curl --silent --noproxy '' --retry 5 --retry-connrefused --proxytunnel --proxy "http://${1}127.0.0.1:$port" \
    --output /dev/null --write-out '%{http_connect}' http://127.0.0.1:9/ || true
}
seen="no credentials: $(status '')
wrong password: $(status user:wrong@)"
echo "$seen"
test "$seen" = "no credentials: 407
wrong password: 401"

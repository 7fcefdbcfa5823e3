#!/usr/bin/env bash
# Component:  HAProxy 2.6.12-1+deb12u4 (Debian 12), `mode tcp`.
# Behaviour:  If the server is down, HAProxy reads the client's data, discards it and closes without a reset. With
#             `option abortonclose`, it closes as soon as the client does, exactly like a server that has read everything.
# Expected:   A reset, with which TCP reports data that the application never received (RFC 1122, section 4.2.2.13).
# Workaround: Keep the connection open for longer than HAProxy retries, or use TLS from end to end.
# Output:
#   default: orderly close after the retries
#   abortonclose: orderly close at once
set -euo pipefail
work=$(mktemp -d)
trap 'kill "${server:-}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT
cd "$work"
apt-get download -qq haproxy=2.6.12-1+deb12u4 liblua5.3-0 libopentracing-c-wrapper0 libopentracing1 2>/dev/null
for package in *.deb; do dpkg-deb -x "$package" .; done
libraries=$(echo "$work"/usr/lib/*-linux-gnu)
export LD_LIBRARY_PATH=$libraries

free_port() {
  python3 -c 'import socket; s = socket.create_server(("127.0.0.1", 0)); print(s.getsockname()[1])'
}
first=$(free_port)
second=$(free_port)
down=$(free_port)
cat > conf <<CONF
defaults
  mode tcp
  maxconn 10
  timeout connect 5s
  timeout client 50s
  timeout server 50s
listen default
  bind 127.0.0.1:$first
  server down 127.0.0.1:$down
listen abort
  bind 127.0.0.1:$second
  option abortonclose
  server down 127.0.0.1:$down
CONF
usr/sbin/haproxy -db -f conf >log 2>&1 &
server=$!

cat > client.py <<'PYTHON'
import socket, sys, time

first, second = map(int, sys.argv[1:])
message = b"<129>1 2026-01-05T08:00:00Z host app - - - hello"


def connect(port):
    for _ in range(100):
        try:
            return socket.create_connection(("127.0.0.1", port), timeout=20)
        except ConnectionRefusedError:
            time.sleep(0.1)
    sys.exit(open("log").read())


for name, port in ("default", first), ("abortonclose", second):
    with connect(port) as connection:
        connection.sendall(message + b"\n")
        time.sleep(0.2)
        connection.shutdown(socket.SHUT_WR)
        started = time.monotonic()
        assert connection.recv(1) == b""  # A reset raises an exception.
        print(f"{name}: orderly close", "at once" if time.monotonic() - started < 1 else "after the retries")
PYTHON
seen=$(python3 client.py "$first" "$second")
echo "$seen"
test "$seen" = "default: orderly close after the retries
abortonclose: orderly close at once"

#!/usr/bin/env bash
# Component:  syslog-ng-core 3.38.1-5+deb12u1 (Debian 12).
# Behaviour:  The source `network(transport("tls") flags(syslog-protocol))` accepts RFC 5425 frames, but stores them as one
#             message, with the headers in its text and the severity notice.
# Expected:   The syslog protocol over TLS is RFC 5425, so each frame is one message, or else a parse error is reported.
# Workaround: Use the source `syslog(transport("tls"))`.
# Output:
#   network: notice <129>1 2026-01-05T08:00:00Z host app - - - hello48 <129>1 2026-01-05T08:00:00Z host app - - - hello
#   syslog: alert hello
#   syslog: alert hello
set -euo pipefail
work=$(mktemp -d)
trap 'kill "${server:-}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT
cd "$work"
apt-get download -qq syslog-ng-core=3.38.1-5+deb12u1 libglib2.0-0 libivykis0 libjson-c5 libnet1 libpcre3 libwrap0 2>/dev/null
for package in *.deb; do dpkg-deb -x "$package" .; done
libraries=$(echo "$work"/usr/lib/*-linux-gnu)
export LD_LIBRARY_PATH=$libraries

free_port() {
  python3 -c 'import socket; s = socket.create_server(("127.0.0.1", 0)); print(s.getsockname()[1])'
}
first=$(free_port)
second=$(free_port)
openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=localhost \
  -addext subjectAltName=DNS:localhost 2>/dev/null
tls="ip(127.0.0.1) transport(tls) tls(key-file('$work/key.pem') cert-file('$work/cert.pem') peer-verify(no))"
cat > conf <<CONF
@version: 3.38
template short "\$LEVEL \$MSG\n";
log { source { network(port($first) $tls flags(syslog-protocol)); }; destination { file("$work/network" template(short)); }; };
log { source { syslog(port($second) $tls); }; destination { file("$work/syslog" template(short)); }; };
CONF
LD_LIBRARY_PATH+=:$work/usr/lib/syslog-ng:$work/lib/${libraries##*/}
usr/sbin/syslog-ng -F --no-caps -f "$work/conf" -R "$work/persist" -p "$work/pid" -c "$work/control" \
  --module-path "$work/usr/lib/syslog-ng/3.38" >log 2>&1 &
server=$!

cat > client.py <<'PYTHON'
import socket, ssl, sys, time

first, second = map(int, sys.argv[1:])
message = b"<129>1 2026-01-05T08:00:00Z host app - - - hello"


def connect(port):
    for _ in range(100):
        try:
            return socket.create_connection(("127.0.0.1", port), timeout=20)
        except ConnectionRefusedError:
            time.sleep(0.1)
    sys.exit(open("log").read())


context = ssl.create_default_context(cafile="cert.pem")
for name, port in ("network", first), ("syslog", second):
    with context.wrap_socket(connect(port), server_hostname="localhost") as connection:
        connection.sendall(b"%d %s" % (len(message), message) * 2)
        try:
            connection.unwrap()
        except OSError:
            pass
    time.sleep(2)
    for line in open(name):
        print(f"{name}: {line}", end="")
PYTHON
seen=$(python3 client.py "$first" "$second")
echo "$seen"
test "$seen" = "network: notice <129>1 2026-01-05T08:00:00Z host app - - - hello48 <129>1 2026-01-05T08:00:00Z host app - - - hello
syslog: alert hello
syslog: alert hello"

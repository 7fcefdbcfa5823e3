#!/usr/bin/env bash
# Component:  rsyslog and rsyslog-openssl 8.2302.0-1+deb12u2 (Debian 12).
# Behaviour:  If it verifies client certificates, the OpenSSL driver issues session tickets, but refuses a handshake that
#             offers one with the alert internal_error.
# Expected:   It resumes the session, or falls back to a full handshake (RFC 8446, section 4.2.11).
# Workaround: Disable session resumption in the client.
# Output:
#   no ticket: accepted, ticket issued: True
#   with ticket: TLSV1_ALERT_INTERNAL_ERROR
#   no ticket: accepted, ticket issued: True
set -euo pipefail
work=$(mktemp -d)
trap 'kill "${server:-}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT
cd "$work"
apt-get download -qq rsyslog=8.2302.0-1+deb12u2 rsyslog-openssl=8.2302.0-1+deb12u2 libestr0 libfastjson4 2>/dev/null
for package in *.deb; do dpkg-deb -x "$package" .; done
libraries=$(echo "$work"/usr/lib/*-linux-gnu)
export LD_LIBRARY_PATH=$libraries

free_port() {
  python3 -c 'import socket; s = socket.create_server(("127.0.0.1", 0)); print(s.getsockname()[1])'
}
port=$(free_port)
openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=localhost \
  -addext subjectAltName=DNS:localhost 2>/dev/null
cat > conf <<CONF
global(DefaultNetstreamDriverCAFile="$work/cert.pem" DefaultNetstreamDriverCertFile="$work/cert.pem"
       DefaultNetstreamDriverKeyFile="$work/key.pem")
module(load="imtcp" StreamDriver.Name="ossl" StreamDriver.Mode="1" StreamDriver.AuthMode="x509/certvalid")
input(type="imtcp" address="127.0.0.1" port="$port")
action(type="omfile" file="$work/stored")
CONF
usr/sbin/rsyslogd -n -iNONE -f "$work/conf" -M "$libraries/rsyslog" >log 2>&1 &
server=$!

cat > client.py <<'PYTHON'
import socket, ssl, sys, time

port = int(sys.argv[1])
message = b"<129>1 2026-01-05T08:00:00Z host app - - - hello"


def connect(port):
    for _ in range(100):
        try:
            return socket.create_connection(("127.0.0.1", port), timeout=20)
        except ConnectionRefusedError:
            time.sleep(0.1)
    sys.exit(open("log").read())


context = ssl.create_default_context(cafile="cert.pem")
context.load_cert_chain("cert.pem", "key.pem")


def send(name, session):
    try:
        with context.wrap_socket(connect(port), server_hostname="localhost", session=session) as connection:
            connection.sendall(b"%d %s" % (len(message), message))
            connection.settimeout(1)
            try:
                connection.recv(1)  # Receives the tickets.
            except TimeoutError:
                pass
            print(f"{name}: accepted, ticket issued: {connection.session.has_ticket}")
            return connection.session
    except ssl.SSLError as error:
        print(f"{name}: {error.reason}")


session = send("no ticket", None)
send("with ticket", session)
send("no ticket", None)
PYTHON
seen=$(python3 client.py "$port")
echo "$seen"
test "$seen" = "no ticket: accepted, ticket issued: True
with ticket: TLSV1_ALERT_INTERNAL_ERROR
no ticket: accepted, ticket issued: True"

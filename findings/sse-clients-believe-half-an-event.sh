#!/bin/sh
# Component:  sseclient 0.0.27 and sseclient-py 2.1.2, server-sent events clients (Python).
# Behaviour:  The connection closes in the middle of a two-line event. sseclient reconnects and prepends the buffered line
#             to the next event, merging two events into one. sseclient-py dispatches the partial event as if it were
#             complete, with its ID; a client that saves that ID and resumes from it never receives the rest.
# Expected:   The standard requires an event without a terminating empty line to be discarded (WHATWG HTML, section
#             9.2.6).
# Workaround: Send all of an event's data on one line: sseclient discards partial lines, and a partial line of JSON does
#             not parse. Save an ID only after its data has been parsed.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
python3 -m venv "$dir/joins"
python3 -m venv "$dir/halves"
"$dir/joins/bin/pip" install --quiet --disable-pip-version-check sseclient==0.0.27 requests==2.34.2
"$dir/halves/bin/pip" install --quiet --disable-pip-version-check sseclient-py==2.1.2 requests==2.34.2

cat > "$dir/server.py" <<'PYTHON'
import http.server
import threading

WHOLE = b"id: 7\ndata: Substation 4 is down\n\n"
CUT = b"id: 8\ndata: Do NOT switch\n"  # "data: to line B" and the empty line are never sent.


class Stream(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        self.wfile.write(WHOLE + CUT)

    def log_message(self, *_):
        pass


def start():
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Stream)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}/"
PYTHON
cat > "$dir/joins.py" <<'PYTHON'
import itertools
import server
import sseclient

for event in itertools.islice(sseclient.SSEClient(server.start(), retry=10), 2):
    print(event.id, event.data.strip().replace("\n", " / "))
PYTHON
cat > "$dir/halves.py" <<'PYTHON'
import requests
import server
import sseclient

for event in sseclient.SSEClient(requests.get(server.start(), stream=True)).events():
    print(event.id, event.data)
PYTHON

# sseclient also prints an empty line for each lost connection.
joined=$("$dir/joins/bin/python" "$dir/joins.py" | sed '/^$/d')
halved=$("$dir/halves/bin/python" "$dir/halves.py")
printf 'sseclient:\n%s\nsseclient-py:\n%s\n' "$joined" "$halved"
# Observed:
#       sseclient:    7 Substation 4 is down, then 7 Do NOT switch / Substation 4 is down
#       sseclient-py: 7 Substation 4 is down, then 8 Do NOT switch
[ "$joined" = "7 Substation 4 is down
7 Do NOT switch / Substation 4 is down" ]
[ "$halved" = "7 Substation 4 is down
8 Do NOT switch" ]

#!/bin/sh
# Component:  httpx-sse 0.4.3, a server-sent events client for httpx (Python).
# Behaviour:  A block that only sets the reconnection time (`retry: 1000` and an empty line) or the position of a filtered
#             stream (`id: 9` and an empty line) is dispatched as a "message" event with empty data.
# Expected:   The standard dispatches no event for a block without data (WHATWG HTML, section 9.2.6), and browsers follow
#             it. With httpx-sse, `event.json()` raises on the first block from a healthy server.
# Workaround: Servers should send `retry` and `id` in blocks that have data. Clients should skip events without data, but
#             record their IDs.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
python3 -m venv "$dir/env"
"$dir/env/bin/pip" install --quiet --disable-pip-version-check httpx-sse==0.4.3 httpx==0.28.1
cat > "$dir/read.py" <<'PYTHON'
import httpx
import httpx_sse

STREAM = b'retry: 1000\n\nid: 8\ndata: {"severity": "extreme"}\n\nid: 9\n\n'
server = httpx.MockTransport(
    lambda _: httpx.Response(200, headers={"Content-Type": "text/event-stream"}, content=STREAM)
)
with httpx.Client(transport=server) as client:
    with httpx_sse.connect_sse(client, "GET", "http://node/stream") as stream:
        for event in stream.iter_sse():
            print(event.event, repr(event.id), repr(event.data))
PYTHON
seen=$("$dir/env/bin/python" "$dir/read.py")
printf '%s\n' "$seen"
# Observed: three events; the first and the last have empty data.
[ "$seen" = "message '' ''
message '8' '{\"severity\": \"extreme\"}'
message '9' ''" ]

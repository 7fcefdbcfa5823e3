#!/bin/sh
# Component:  eventsource 5.1.9, a server-sent events client for Node.js.
# Behaviour:  When the server ends the stream, a program that only listens to it exits with status 0. The source is in
#             the state CONNECTING, but the timer of its next attempt does not keep the process alive. Version 3.0.7
#             reconnects.
# Expected:   An event source reconnects until it is closed (WHATWG HTML, section 9.2.3), so a consumer should survive a
#             restart of its server. A supervisor that restarts only failed programs does not notice the exit.
# Workaround: Keep a timer or a socket of your own open for as long as the source is.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
npm install --silent --ignore-scripts --no-audit --prefix "$dir" current@npm:eventsource@5.1.9 earlier@npm:eventsource@3.0.7
cat > "$dir/read.mjs" <<'JAVASCRIPT'
const { EventSource } = await import(process.argv[2]);

let connections = 0;
const fetch = async () => {
  connections += 1;
  return new Response('retry: 10\ndata: alert\n\n', { headers: { 'Content-Type': 'text/event-stream' } });
};

const source = new EventSource('http://node/stream', { fetch });
source.onmessage = () => connections === 3 && source.close();
process.on('exit', status => console.log(`${connections} connections, state ${source.readyState}, status ${status}`));
JAVASCRIPT
seen=$(node "$dir/read.mjs" current && node "$dir/read.mjs" earlier)
printf '%s\n' "$seen"
# Observed: 5.1.9 exits after one connection while it is CONNECTING (0); 3.0.7 runs until it is CLOSED (2).
[ "$seen" = "1 connections, state 0, status 0
3 connections, state 2, status 0" ]

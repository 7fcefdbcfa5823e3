#!/bin/sh
# Runs winter-lantern.toml on four local nodes, compressing two days into five minutes, and writes the report.
# Usage: play.sh REPORT.html, with `vatra` on the PATH.
set -eu
report=$1 script=$(dirname "$0")/winter-lantern.toml lab=$(mktemp -d) nodes= players=
trap 'kill $nodes $players 2>/dev/null; wait; rm -rf "$lab"' EXIT
trap 'exit 1' INT TERM

await() {
    for _ in $(seq 60); do vatra "$@" >/dev/null 2>&1 && return; sleep 0.5; done
    vatra "$@"
}

vatra lab new --members UA,LT,PL,EE --dir "$lab/mesh" --base-port "${BASE_PORT:-4300}" >/dev/null
for node in lt-1 pl-1 ee-1 ua-1; do
    vatra node run --dir "$lab/mesh/$node" >"$lab/$node.log" 2>&1 &
    nodes="$nodes $!"
done
controller=$lab/mesh/ua-1
await exercise start WINTER-LANTERN --members @all --until 1h --dir "$controller"
for node in lt-1 pl-1 ee-1 ua-1; do
    await exercise status WINTER-LANTERN --dir "$lab/mesh/$node"
    vatra exercise run WINTER-LANTERN "$script" --speed 600 --allow-cuts 1m --dir "$lab/mesh/$node" &
    players="$players $!"
done
for player in $players; do wait "$player"; done
players=
vatra exercise stop WINTER-LANTERN --dir "$controller"
vatra exercise report WINTER-LANTERN --script "$script" --out "$report" --dir "$controller"

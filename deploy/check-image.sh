#!/usr/bin/env bash
# Smoke test for `make image-check`: tests the image in dist/ as a single container, then the lab in compose.yaml.
#
# Requires Docker Engine and Compose (Debian: docker.io and docker-compose). If no engine is running, the script starts a
# temporary one in separate PID and network namespaces, which requires root.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

if ! docker info >/dev/null 2>&1; then
  engine=$(mktemp -d)
  export DOCKER_HOST=unix://$engine/docker.sock
  trap 'rm -rf "$engine"' EXIT
  unshare --net --pid --mount-proc --fork --kill-child bash -euc '
    ip link set lo up
    dockerd --host "$DOCKER_HOST" --data-root "$1/data" --exec-root "$1/exec" --pidfile "$1/pid" >"$1/log" 2>&1 &
    for _ in {1..30}; do docker info >/dev/null 2>&1 && exec deploy/check-image.sh; sleep 1; done
    tail "$1/log" >&2; exit 1' - "$engine"
  exit
fi

step() { printf '%s\n' "== $*"; }
compose=(docker-compose)
if docker compose version >/dev/null 2>&1; then compose=(docker compose); fi
compose+=(-f deploy/compose.yaml)
clean() {
  docker rm -f vatra-check
  docker volume rm vatra-check
  "${compose[@]}" down -v
} >/dev/null 2>&1
trap clean EXIT

# Retries a shell command until it succeeds, for up to a minute.
wait_until() {
  for _ in {1..60}; do if eval "$1" >/dev/null 2>&1; then return; fi; sleep 1; done
  echo "timed out after 60 s: $1" >&2
  exit 1
}
is_healthy() { test "$(docker inspect -f '{{.State.Health.Status}}' "$1")" = healthy; }
publish() {
  docker exec "$1" vatra alert publish --dir "$2" --kind outage --severity minor --sector energy --tlp green --title "$3"
}

step "single container: non-root user, read-only except for its volume"
docker load -qi dist/vatra_*.image.tar
size=$(docker image inspect -f '{{.Size}}' vatra)
echo "$size bytes unpacked"
vatra() { docker run --rm --read-only --cap-drop all -v vatra-check:/var/lib/vatra vatra "$@"; }
vatra join request --code UA --name Ukraine --address 192.0.2.1:4100 --dir node --node ua-1
vatra charter found --federation Check --member ua-keys --out check.charter ua.join
vatra join accept check.charter --dir node
start() { docker run -d --name vatra-check --read-only --cap-drop all -v vatra-check:/var/lib/vatra vatra; }
start
wait_until 'is_healthy vatra-check'
docker top vatra-check -o uid,pid,args | grep '^ *65532 .*vatra node run'
publish vatra-check node "Survives a restart"

step "graceful shutdown, then a new container on the same volume"
docker stop vatra-check
test "$(docker inspect -f '{{.State.ExitCode}}' vatra-check)" = 0
docker rm vatra-check
start
wait_until 'is_healthy vatra-check'
docker exec vatra-check vatra alert list --dir node | grep "Survives a restart"

step "Compose lab: six nodes"
"${compose[@]}" up -d
for node in {ua,lt,pl}-{1,2}; do wait_until "is_healthy $node"; done
wait_until 'docker exec ua-1 vatra status --dir ua-1 | grep "5 of 5 links up"'
curl -fsS http://127.0.0.1:4101/readyz
publish ua-1 ua-1 "From Ukraine"
wait_until 'docker exec pl-2 vatra alert list --dir pl-2 | grep "From Ukraine"'

step "partition one node, then heal"
docker network disconnect vatra-lab pl-2
wait_until '{ docker exec ua-1 vatra status --dir ua-1 || true; } | grep "4 of 5 links up"'
publish ua-1 ua-1 "Written during the partition"
docker network connect --ip 10.41.0.16 vatra-lab pl-2
wait_until 'docker exec pl-2 vatra alert list --dir pl-2 | grep "Written during the partition"'
test "$(docker exec pl-2 vatra digest --dir pl-2)" = "$(docker exec ua-1 vatra digest --dir ua-1)"
echo "image and lab checks passed"

#!/usr/bin/env bash
# Runs the procedures of containers.md and kubernetes.md in docs/operations with the image in dist/. Run by `make containers-check`.
#
# Usage: check-containers.sh docker|podman|kubernetes
#
# Requires root. Everything runs in separate network, mount and PID namespaces, which disappear with the script.
# Debian has docker.io, podman, runc, netavark, aardvark-dns, catatonit, containerd, containernetworking-plugins and haproxy.
# conda-forge has coredns, docker-compose, etcd, kubernetes and kubernetes-helm.
set -euo pipefail
deploy=$(realpath "$(dirname "${BASH_SOURCE[0]}")")
image=$(echo "$deploy"/../dist/vatra_*.image.tar)
nodes=(kyiv-1 kyiv-2 kyiv-3)

step() { printf '%s\n' "== $*"; }
fail() {
  echo "$*" >&2
  exit 1
}

# Retries a command until it succeeds, for up to 90 seconds.
wait_until() {
  local deadline=$((SECONDS + 90))
  until "$@" >attempt.log 2>&1; do
    ((SECONDS < deadline)) || fail "timed out: $*"$'\n'"$(tail -n 30 attempt.log)"
    sleep 1
  done
}

# Succeeds if a command prints the pattern $1, whatever its exit code.
prints() {
  local output
  output=$("${@:2}" 2>&1) || true
  grep -q -- "$1" <<<"$output" || { echo "expected \"$1\" in: $output" >&2 && false; }
}

# Founds a federation of UA, with three nodes, and LT, with one node on the host.
create_nodes() {
  vatra join request --code UA --name Ukraine --dir kyiv-1 \
    --address 10.42.0.11:4100 --address 10.42.0.12:4100 --address 10.42.0.13:4100
  vatra join request --code LT --name Lithuania --address 10.42.0.1:4100 --dir /var/lib/vatra/vilnius-1
  vatra charter found --federation Check --member ua-keys --out baltic.charter ua.join lt.join
  vatra join accept baltic.charter --dir kyiv-1
  vatra join accept baltic.charter --dir /var/lib/vatra/vilnius-1
  for node in kyiv-2 kyiv-3; do
    vatra node init --member ua-keys --node "$node" --dir "$node" \
      --mesh 0.0.0.0:4100 --api 127.0.0.1:4101 --charter baltic.charter
  done

  for node in "${nodes[@]}"; do
    printf '\n[api.tls]\nlisten = "0.0.0.0:4443"\ncertificate_file = "tls/tls.crt"\nkey_file = "tls/tls.key"\n' \
      >>"$node/node.toml"
  done
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -out tls.crt \
    -subj /CN=vatra.cert.example -addext subjectAltName=DNS:vatra.cert.example,IP:127.0.0.1 \
    -addext basicConstraints=CA:FALSE
} >create.log 2>&1

# Publishes an alert with the title $1. The other arguments are the command that runs `vatra`.
publish() { "${@:2}" alert publish --kind outage --severity minor --sector energy --tlp green --title "$1"; }
vilnius() { vatra "$@" --dir /var/lib/vatra/vilnius-1; }

in_container() { "$engine" exec "$1" vatra "${@:2}" --dir node; }
in_lab() { "$engine" exec "$1" vatra "${@:2}" --dir "$1"; }
through_haproxy() { VATRA_TOKEN=$token vatra "$@" --api https://127.0.0.1 --ca tls.crt; }

run_container() {
  "$engine" run -d --name "kyiv-$1" --network vatra --ip "10.42.0.1$1" --restart always \
    --read-only --cap-drop all --security-opt no-new-privileges \
    --ulimit nofile=16384 --ulimit nproc=16384 \
    -v /etc/ssl/certs/ca-certificates.crt:/etc/ssl/certs/ca-certificates.crt:ro \
    -v "/var/lib/vatra/kyiv-$1:/var/lib/vatra/node" vatra
}

# Runs Compose for the node $1 with compose.node.yaml.
compose_node() { VATRA_NODE=$1 docker-compose -f "$deploy/compose.node.yaml" "${@:2}"; }

check_docker() {
  # The daemon's firewall rules, mounts and data stay in our namespaces. It also writes to /etc/docker.
  export DOCKER_CONFIG=$PWD/docker DOCKER_HOST=unix:///run/docker.sock
  if [ -d /etc/docker ]; then mount -t tmpfs tmpfs /etc/docker; fi

  # The containerd that the daemon would start creates a directory in /opt.
  printf 'version = 2\ndisabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.grpc.v1.cri"]\n' >containerd.toml
  containerd -c containerd.toml 2>containerd.log &
  wait_until test -S /run/containerd/containerd.sock
  dockerd --host "$DOCKER_HOST" --containerd /run/containerd/containerd.sock \
    --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent /vatra-docker 2>docker.log &
  wait_until docker info

  engine=docker
  check_engine
}

check_podman() {
  # The namespaces have no systemd. The default runtime, crun, rejects a host that has both versions of cgroups.
  export CONTAINERS_CONF=$PWD/containers.conf DOCKER_HOST=unix:///run/podman.sock
  cat >"$CONTAINERS_CONF" <<CONF
network.network_config_dir = "$PWD/networks"
engine = {runtime = "runc", cgroup_manager = "cgroupfs", events_logger = "file"}
CONF
  podman system service --time 0 "$DOCKER_HOST" 2>podman.log &
  wait_until test -S /run/podman.sock

  engine=podman
  check_engine
}

# Checks that an AMBER alert with the title $1 from the site is readable at the node $2.
check_sealed_alert_reaches() {
  in_container kyiv-1 alert publish --kind outage --severity extreme --sector energy --tlp amber --to LT --title "$1"
  wait_until prints "$1" in_container "$2" alert list
}

# Follows "Operate the containers" for the member that runs under Compose. Its node vilnius-2 replaces vilnius-1.
check_day_two() {
  local directory=/var/lib/vatra/vilnius-2

  step "add a member"
  vatra join request --code EE --name Estonia --address 10.42.0.1:4300 --dir tallinn-1
  vilnius charter new --member ee.join --out with-ee
  vatra charter sign --member ua-keys with-ee --yes
  vatra charter sign --member lt-keys with-ee --yes
  vilnius charter apply with-ee --out new.charter
  wait_until prints Estonia in_container kyiv-1 charter show node/charter.vatra

  step "replace the sealing key"
  vilnius member rekey --member lt-keys
  check_sealed_alert_reaches "After the rekey" vilnius-1

  step "replace a node and revoke its key"
  vatra node init --member lt-keys --node vilnius-2 --dir "$directory" \
    --mesh 0.0.0.0:4200 --api 127.0.0.1:4201 --charter /var/lib/vatra/vilnius-1/charter.vatra
  chown -R 65532:65532 "$directory"
  compose_node vilnius-2 up -d
  wait_until prints "After the rekey" in_container vilnius-2 alert list
  wait_until prints "^HEALTHY" in_container vilnius-2 status
  compose_node vilnius-1 down
  vatra node revoke vilnius-1 --retired --member lt-keys --dir "$directory"
  check_sealed_alert_reaches "After the revocation" vilnius-2

  step "change a setting"
  sed -i 's/127.0.0.1:4201/127.0.0.1:4202/' "$directory/node.toml"
  vatra node check --dir "$directory"
  "$engine" restart vilnius-2
  wait_until curl -fsS http://127.0.0.1:4202/readyz

  step "restore a backup after the store is lost"
  vatra node backup --dir "$directory" --to vilnius-2.age --verify
  "$engine" stop vilnius-2
  rm -r "$directory/store"
  vatra node restore --dir "$directory" --from vilnius-2.age
  "$engine" start vilnius-2
  check_sealed_alert_reaches "After the restore" vilnius-2
}

# Runs the site and both Compose files with $engine, which is `docker` or `podman`.
check_engine() {
  step "three containers"
  "$engine" load -qi "$image"
  "$engine" network create --subnet 10.42.0.0/24 vatra
  for number in 1 2 3; do
    install -D -m 600 -t "kyiv-$number/tls" tls.crt tls.key
    mv "kyiv-$number" /var/lib/vatra/
    chown -R 65532:65532 "/var/lib/vatra/kyiv-$number"
    run_container "$number"
  done

  step "compose.node.yaml as the other member"
  chown -R 65532:65532 /var/lib/vatra/vilnius-1
  compose_node vilnius-1 up -d
  for node in "${nodes[@]}" vilnius-1; do wait_until prints '^HEALTHY' in_container "$node" status; done
  # Podman leaves the schedule of health checks to systemd.
  if [ "$engine" = podman ]; then podman healthcheck run vilnius-1; fi
  wait_until prints '^healthy' "$engine" inspect -f '{{.State.Health.Status}}' vilnius-1

  step "haproxy.cfg in front of the site"
  token=$(openssl rand -hex 32)
  for node in "${nodes[@]}"; do
    in_container "$node" token add --name desk --role operator --tlp red --sha256 "$(printf %s "$token" | sha256sum | cut -c -64)"
  done
  mount -t tmpfs tmpfs /etc/haproxy
  cat tls.crt tls.key | install -m 600 /dev/stdin /etc/haproxy/vatra.pem
  cp tls.crt /etc/haproxy/vatra-ca.pem
  sed 's/192\.0\.2\./10.42.0./' "$deploy/haproxy.cfg" >haproxy.cfg
  haproxy -f haproxy.cfg >haproxy.log 2>&1 &
  wait_until through_haproxy status
  publish "Before the replacement" through_haproxy
  wait_until prints "Before the replacement" in_container vilnius-1 alert list

  check_day_two

  step "failover"
  "$engine" stop kyiv-1
  "$engine" rm kyiv-1
  wait_until prints "Before the replacement" through_haproxy alert list

  step "replaced containers keep their alerts, with no peer to fetch them from"
  compose_node vilnius-2 down
  "$engine" rm -f kyiv-2 kyiv-3
  run_container 1
  wait_until prints "Before the replacement" in_container kyiv-1 alert list
  "$engine" rm -f kyiv-1
  compose_node vilnius-2 up -d
  wait_until prints "Before the replacement" in_container vilnius-2 alert list
  compose_node vilnius-2 down

  step "compose.yaml"
  docker-compose -f "$deploy/compose.yaml" up -d
  wait_until prints "5 of 5 links up" in_lab ua-1 status
  publish "From Ukraine" in_lab ua-1
  wait_until prints "From Ukraine" in_lab pl-2 alert list
  docker-compose -f "$deploy/compose.yaml" down -v
}

# shellcheck source=deploy/check-kubernetes.sh
source "$deploy/check-kubernetes.sh"

case ${1:-} in
  docker) tools=(docker dockerd containerd docker-compose haproxy) ;;
  podman) tools=(podman runc docker-compose haproxy) ;;
  kubernetes)
    tools=(helm kubectl kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy etcd
      coredns containerd ctr runc podman catatonit nft /usr/lib/cni/bridge haproxy jq python3)
    ;;
  *) fail "usage: check-containers.sh docker|podman|kubernetes" ;;
esac

if [ $$ != 1 ]; then
  for tool in "${tools[@]}" unshare ip iptables openssl curl; do
    command -v "$tool" >/dev/null || fail "$tool is not installed; the first lines of $0 list the packages"
  done
  test -f "$image" || fail "dist/ must contain exactly one image; run make image"
  test "$UID" = 0 || fail "this check requires root"

  work=$(mktemp -d)
  status=0
  (cd "$work" && unshare --net --mount --pid --mount-proc --fork --kill-child "$deploy/check-containers.sh" "$1") ||
    status=$?

  # Control groups outlive the namespaces. The kernel refuses to remove one that is in use.
  find /sys/fs/cgroup -depth -type d \( -path '*/k8s.io*' -o -path '*/libpod_parent*' -o -path '*/vatra-docker*' \) -delete 2>/dev/null || true
  ((status == 0)) || fail "the check failed; its logs are in $work"
  rm -rf "$work"
  echo "$1 checks passed"
  exit
fi

ip link set lo up
for directory in /run /var/lib /var/log; do
  mkdir -p ".$directory"
  mount --bind ".$directory" "$directory"
done
mkdir root
tar -xOf "$image" layer.tar.gz | tar -xz -C root
PATH=$PWD/root/usr/bin:$PATH

create_nodes
"check_$1"

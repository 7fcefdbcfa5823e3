# shellcheck shell=bash
# The Kubernetes part of check-containers.sh. It runs the command blocks of docs/operations/kubernetes.md as they are written.

# shellcheck source=deploy/check-cluster.sh
source "$deploy/check-cluster.sh"

# Runs the command block number $2, or else the first, under the heading $1 of the manual.
follow() {
  local commands
  commands=$(awk -v heading="## $1" -v wanted="${2:-1}" '
    /^```$/ { in_block = 0 }
    in_block && in_section && number == wanted
    /^```sh$/ { in_block = 1; number++ }
    /^## / { in_section = $0 == heading; number = 0 }' "$deploy/../docs/operations/kubernetes.md")
  test -n "$commands" || fail "the manual has no command block ${2:-1} under \"$1\""

  echo "$commands" >>followed.log
  retry_deadline=$((SECONDS + 300))
  eval "${commands//do sleep /do retry_after }"
}

# Replaces `sleep` in the loops of the manual, which a person would interrupt.
retry_after() {
  ((SECONDS < retry_deadline)) || fail "a command of the manual keeps failing"
  sleep "$1"
}

in_pod() { kubectl exec "$1" -c node -- vatra "${@:2}" --dir node; }
pods() { kubectl get pods -l app.kubernetes.io/name=vatra -o 'jsonpath={.items[*].metadata.name}'; }
api_of() { echo "https://$1.vatra.cert.example:4443"; }

# Prints what changes when a pod of the release is replaced or restarted, or when its configuration is.
fingerprint() {
  kubectl get pods -l app.kubernetes.io/instance=kyiv -o json | jq '.items[] | .metadata.uid, .status.containerStatuses[].restartCount'
  kubectl get configmap kyiv kyiv-balancer -o json | jq '.items[].data'
  kubectl get statefulset/kyiv deployment/kyiv-balancer -o json | jq '.items[].metadata.generation'
}

# Prints the HTTP status with which the API at $1 responds to the token in the file $2.
status_for() {
  curl -sS -o /dev/null -w '%{http_code}' --cacert ca.crt ${VATRA_CERT:+--cert "$VATRA_CERT"} \
    -H "Authorization: Bearer $(<"$2")" "$1/api/v1/alerts"
}

# Writes $1.crt and $1.key, for the host names in $3. The CA $2 signs the certificate; without one, it is a CA.
issue() {
  local options=()
  if [ -n "${2:-}" ]; then
    options=(-CA "$2.crt" -CAkey "$2.key" -addext basicConstraints=CA:FALSE -addext "subjectAltName=$3")
  fi

  mkdir -p "$(dirname "$1")"
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -out "$1.crt" \
    -subj "/CN=${1//\//-}" "${options[@]}" 2>>create.log
}
issue_site_certificate() { issue tls ca 'DNS:vatra.cert.example,DNS:*.vatra.cert.example,IP:127.0.0.1'; }

# Gives the Service $1 the address $2, as the controller of a load balancer does.
assign_address() {
  kubectl patch service "$1" --subresource status -p "{\"status\": {\"loadBalancer\": {\"ingress\": [{\"ip\": \"$2\"}]}}}"
}

# Provides what the manual takes for granted: images, volumes, addresses, certificates, another member and a paging gateway.
prepare_environment() {
  start_cluster
  ctr -n k8s.io images tag docker.io/library/vatra:latest registry.example.org/vatra:0.1.1
  ctr -n k8s.io images tag --force docker.io/library/vatra:latest "registry.example.org/vatra:$(chart_value appVersion Chart)"
  import_program "$(chart_value '  image' values | grep kubectl)" kubectl
  import_program "$(chart_value '  image' values | grep haproxy)" haproxy
  ln -s "$deploy" deploy

  kubectl create namespace vatra
  kubectl label namespace vatra pod-security.kubernetes.io/enforce=restricted
  kubectl create priorityclass alerting --value 1000
  for number in {1..16}; do create_volume "disk-$number" ReadWriteOnce; done
  create_volume backups ReadWriteMany
  kubectl create -f - <<'CONF'
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
CONF

  printf '%s\n' '127.0.0.1 localhost' '10.42.0.10 vatra.cert.example' >hosts
  for number in 1 2 3; do echo "10.42.0.2$number kyiv-$number.vatra.cert.example" >>hosts; done
  mount --bind hosts /etc/hosts
  kubectl get services --watch -o name | while read -r service; do
    service=${service#*/}
    case $service in
      kyiv) assign_address kyiv 10.42.0.10 ;;
      kyiv-?) assign_address "$service" "10.42.0.1${service:5:1}" ;;
      kyiv-?-api) assign_address "$service" "10.42.0.2${service:5:1}" ;;
    esac || true
  done >addresses.log 2>&1 &

  issue ca
  issue_site_certificate
  issue clients/ca
  issue balancer/tls clients/ca DNS:balancer
  issue desk clients/ca DNS:desk
  cat desk.crt desk.key >desk.pem

  local directory=/var/lib/vatra/vilnius-1
  install -m 600 -t "$directory" tls.crt tls.key
  printf '\n[api.tls]\nlisten = "127.0.0.1:4443"\ncertificate_file = "tls.crt"\nkey_file = "tls.key"\n' >>"$directory/node.toml"
  vilnius token add --name verify --role verifier --tlp amber >lt.token
  vatra node run --dir "$directory" 2>vilnius.log &
  other_members=($!)

  start_gateway
}

# Starts a paging gateway that writes each page to pages.log.
start_gateway() {
  issue gateway ca IP:10.42.0.1
  python3 -u - >pages.log 2>gateway.log <<'PYTHON' &
import ssl
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

class Gateway(BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.send_response(204)
        self.end_headers()

context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("gateway.crt", "gateway.key")
server = ThreadingHTTPServer(("10.42.0.1", 8443), Gateway)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
PYTHON
}

# Prints the values of the key $1 in the chart's file $2.yaml.
chart_value() { sed -n "s/^$1: //p" "$deploy/chart/$2.yaml" | tr -d '"'; }

# Starts `vatra verify --watch` on the site and on the other member, with the report $1.json.
start_watch() {
  vatra verify "$VATRA_API=ua.token" https://127.0.0.1:4443=lt.token --cert desk.pem \
    --watch --interval 4s --timeout 120s --json --out "$1.html" >"$1.json" 2>"$1.log" &
  echo $! >"$1.pid"
  wait_until grep -q watching "$1.log"
}

# Ends the watch $1. Its verdict may be FAIL, because a site whose only node restarts is unavailable for a moment.
finish_watch() {
  kill "$(<"$1.pid")"
  wait "$(<"$1.pid")" || test $? = 1
  jq -e '.unreachable == {} and .behind == {} and .divergence == [] and all(.routes[]; .arrived > 0)
    and all(.lost_probes[]; .replicated | not)' "$1.json" >/dev/null || fail "probes were lost; see $1.json"
  jq -r '"\([.routes[].arrived] | add) probes arrived, \(.lost_probes | length) lost, \(.outages | length) outages"' "$1.json"
}

# Succeeds if a node is HEALTHY, or has no other problem than that the tokens file lists a revoked token. The arguments are
# the command that runs `vatra`.
is_healthy() {
  { "$@" doctor --json || true; } |
    jq -e '[.findings[] | select(.severity != "note" and .code != "revoked-token-listed")] | debug == []'
}

# Checks what must hold after every procedure. $1 names the procedure.
check_site() {
  local pod api apis=("$VATRA_API") nodes_to_verify=()
  for pod in $(pods); do
    wait_until is_healthy in_pod "$pod"
    apis+=("$(api_of "$pod")")
    nodes_to_verify+=("$(api_of "$pod")=ua.token")
  done

  local alert
  alert=$(vilnius alert publish --kind outage --severity extreme --sector energy --tlp amber --to UA \
    --title "After: $1" --json | jq -r .id)
  wait_until grep -q "TLP:AMBER EXTREME.*After: $1" pages.log
  wait_until vatra alert respond "$alert" --acknowledge "Duty officer"

  for api in "${apis[@]}"; do
    wait_until prints '^200$' status_for "$api" admin.token
    prints '^401$' status_for "$api" siem.token
    prints '^401$' status_for "$api" stolen.token
  done

  # A watch sees only the node behind the site's address.
  vatra verify "${nodes_to_verify[@]}" https://127.0.0.1:4443=lt.token --timeout 120s >nodes.log 2>&1 || fail "$(<nodes.log)"
}

# Runs the command after $1 as the procedure $1, under a watch of its own, and checks the site.
procedure() {
  step "$1"
  start_watch step
  "${@:2}"
  check_site "$1"
  finish_watch step
}

# Runs a command, and fails if it has replaced, restarted or reconfigured a pod.
without_restart() {
  local before
  before=$(fingerprint)
  "$@"
  test "$(fingerprint)" = "$before" || fail "the pods have changed during: $*"
}

install_site() {
  follow "Prepare the shell"
  follow "Install a site"
  kubectl create secret generic kyiv-files --from-literal proxy=http://vatra:password@10.42.0.1:3128
  cat >values/check.yaml <<'CONF'
antiAffinity: preferred
api: {type: LoadBalancer}
balancer: {replicas: 1}
podSecurityContext: {runAsUser: 1000, runAsGroup: 2000, fsGroup: 3000}
priorityClassName: alerting
podAnnotations: {example.org/owner: desk}
secrets: {files: kyiv-files}
config: {mesh: {proxy_file: secrets/proxy, no_proxy: [10.0.0.0/8, .svc]}}
CONF

  # A failed attempt must not use up the first installation.
  prints "node.member" apply --set firstInstallation=true,member=LT
  follow "Install a site" 2
  for node in "${nodes[@]}"; do wait_until prints '^HEALTHY' in_pod "$node" status; done
  wait_until prints '^HEALTHY' vatra status
  prints "^1000 alerting desk$" kubectl get pod kyiv-1 \
    -o 'jsonpath={.spec.securityContext.runAsUser} {.spec.priorityClassName} {.metadata.annotations.example\.org/owner}'
  wait_until prints "^1$" kubectl get poddisruptionbudget kyiv -o 'jsonpath={.status.disruptionsAllowed}'
}

manage_tokens() {
  vatra token add --dir site --name verify --role verifier --tlp amber >ua.token
  vatra token add --dir site --name stolen --role subscriber >stolen.token
  follow "Manage tokens"
  for node in "${nodes[@]}"; do wait_until prints '^200$' status_for "$(api_of "$node")" siem.token; done
  follow "Manage tokens" 2

  # This token stays in the file, so that only its revocation keeps it out.
  in_pod kyiv-1 token remove stolen
  for node in "${nodes[@]}"; do wait_until prints revoked-token-listed in_pod "$node" doctor; done
}

# Creates the pager on the pod $1, so that it must be taken over when that node is retired.
create_pager() {
  vatra sink add webhook pager --replace --preset ntfy --url https://10.42.0.1:8443/duty --receiver-ca ca.crt \
    --allow-private --tlp amber --whole --api "$(api_of "$1")"
}

declare_site() {
  cat >site/site.toml <<'CONF'
[sink.pager]
kind = "webhook"
preset = "ntfy"
url = "https://10.42.0.1:8443/duty"
ca = { file = "../ca.crt" }
allow_private = true
tlp = "amber"
whole = true
attention = { escalate_seconds = 300 }
CONF
  follow "Declare the sinks and sources"

  # The running nodes must load a changed ConfigMap.
  apply --set 'siteFile=[source.absent]'
  wait_until prints declared-missing in_pod kyiv-1 doctor
  apply
  for node in "${nodes[@]}"; do wait_until is_healthy in_pod "$node"; done
}

reject_invalid_values() {
  upload all-keys ua-keys/*.key
  prints "/nodes.*must be one of 1, 3" apply --set nodes=2
  prints "/resources/limits/memory" apply --set resources.limits.memory=2GB
  prints "/podLabels/app.kubernetes.io" apply --set 'podLabels.app\.kubernetes\.io/name=other'
  prints "secrets.tls is not set" apply --set secrets.tls=
  prints "secrets.tokens: the Secret other does not exist" apply --set secrets.tokens=other
  prints "secrets.tokens: .* has no file tokens.toml" apply --set secrets.tokens=kyiv-tls
  prints "secrets.sealing: .* contains root.key" apply --set secrets.sealing=all-keys
  prints "mesh.annotations.kyiv-0: no such pod" apply --set mesh.annotations.kyiv-0.a=b
  prints "config.api.listen cannot be set" apply --set config.api.listen=127.0.0.1:1
  prints "podSecurityContext.runAsUser cannot change" apply --set podSecurityContext.runAsUser=1001
  prints "storage.size cannot change" apply --set storage.size=20Gi
  prints "balancer.clientSecret is not set" apply --set secrets.clientCa=kyiv-tls
  prints "prometheus.serverName is not set" apply --set prometheus.secret=token
  kubectl delete secret all-keys

  # Only the node can reject these.
  prints "api.session_hours" apply --set config.api.session_hours=0
  prints "levle" apply --set config.log.levle=debug
  prints "certificate does not match the key" apply --set "identities.kyiv-2.secret=$(secret_of kyiv-3)"

  # With these, the job that checks the values cannot start.
  prints "kyiv-check" apply --set priorityClassName=other --timeout 5s
  prints "no PriorityClass with name other" kubectl get events
}

render_optional_resources() {
  local render=(helm template kyiv deploy/chart) file
  for file in values/*; do render+=(-f "$file"); done

  prints "alert: VatraNodeDown" "${render[@]}" --set prometheus.secret=token,prometheus.serverName=a \
    --set-file "prometheus.rules=$deploy/vatra.rules.yml"
}

change_setting() {
  follow "Change a setting"
  prints "session_hours = 12" kubectl get configmap kyiv -o yaml
}

renew_certificate() {
  issue_site_certificate
  follow "Renew the certificate"

  openssl x509 -in tls.crt -noout -pubkey >tls.pub
  for api in "$VATRA_API" "$(api_of kyiv-1)"; do
    wait_until curl -fsS --cacert ca.crt --pinnedpubkey tls.pub "$api/livez"
  done
}

require_client_certificates() {
  follow "Require client certificates"
  for api in "$VATRA_API" "$(api_of kyiv-1)"; do
    wait_until prints "certificate required" curl -sS --cacert ca.crt "$api/livez"
  done
}

add_member() {
  vatra join request --code EE --name Estonia --address 10.42.0.1:4102 --api 127.0.0.1:4103 --dir tallinn-1
  follow "Add a member"
  cp with-ee with-ee.from-lt
  vatra charter sign --member lt-keys with-ee.from-lt
  follow "Add a member" 2

  vatra join accept new.charter --dir tallinn-1
  vatra node run --dir tallinn-1 2>tallinn.log &
  other_members+=($!)
  wait_until prints "2 of 2 other members reachable" vatra status --dir tallinn-1
}

replace_node() {
  create_pager kyiv-2
  follow "Replace a node"
  wait_until is_healthy vatra
}

scale_to_one_node() {
  create_pager kyiv-3
  follow "Scale to one node"
  wait_until is_healthy vatra
}

back_up() {
  follow "Back up the site"
  kubectl create job backup --from cronjob/kyiv-2-backup
  kubectl wait --for condition=Complete job/backup --timeout 3m
  prints "verified: the backup of kyiv-2" kubectl logs job/backup

  file=$(follow "Back up the site" 2 | grep -o 'kyiv-1-[0-9]*\.age')
  without_restart prints "kyiv-1-00000000000000000.age" apply --set restore=kyiv-1-00000000000000000.age
}

delete_revoked_token() {
  vatra token remove stolen --dir site --api "$VATRA_API"
  upload kyiv-tokens site/tokens.toml
  for node in "${nodes[@]}"; do wait_until prints '^HEALTHY' in_pod "$node" status; done
}

restore_lost_site() {
  kubectl delete pvc -l app.kubernetes.io/name=vatra --wait=false
  # kubectl 1.34 can wait forever for several pods that are created again under their names (Kubernetes issue 135562).
  kubectl delete pods -l app.kubernetes.io/name=vatra --wait=false
  for node in "${nodes[@]}"; do wait_until prints site-state-lost in_pod "$node" doctor; done

  follow "Restore a backup"
  wait_until prints pager-stopped vatra doctor
  follow "Restore a backup" 2
}

restart_without_peers() {
  kill "${other_members[@]}"
  wait "${other_members[@]}"
  kubectl scale statefulset/kyiv --replicas 0
  kubectl wait --for delete pod -l app.kubernetes.io/name=vatra --timeout 2m
  kubectl scale statefulset/kyiv --replicas 1
  wait_until prints "After: back up" vatra alert list --api "$(api_of kyiv-1)"
}

install_again() {
  helm uninstall kyiv --wait --cascade foreground
  kubectl delete pvc -l app.kubernetes.io/name=vatra
  follow "Install a site" 2
  for node in "${nodes[@]}"; do wait_until prints site-state-lost in_pod "$node" doctor; done
}

check_kubernetes() {
  step "cluster"
  prepare_environment

  step "first installation"
  install_site
  render_optional_resources

  step "tokens"
  without_restart manage_tokens
  create_pager kyiv-1

  # This watch would also notice that a procedure loses the probes of an earlier one.
  start_watch all
  procedure "invalid values" without_restart reject_invalid_values
  procedure "declare the site" declare_site
  procedure "change a setting" change_setting
  procedure "upgrade" follow "Upgrade"
  procedure "renew the certificate" renew_certificate
  procedure "require client certificates" require_client_certificates
  procedure "add a member" without_restart add_member
  procedure "replace the sealing key" without_restart follow "Replace the sealing key"
  procedure "replace a node and revoke its key" replace_node
  procedure "scale to one node" scale_to_one_node
  procedure "scale to three nodes" follow "Scale to three nodes"
  procedure "lose a volume" follow "Recover from a lost volume"
  procedure "back up" back_up
  procedure "delete a revoked token" without_restart delete_revoked_token
  procedure "lose every volume, and restore a backup" restore_lost_site

  step "all probes"
  finish_watch all

  step "a replaced pod keeps its alerts, with no peer to fetch them from"
  restart_without_peers

  step "a second installation on empty volumes is not the first"
  install_again

  step "anti-affinity keeps the nodes off each other's machine"
  apply --set antiAffinity=required --wait=hookOnly
  wait_until prints "didn't match pod anti-affinity rules" kubectl get events

  local unused
  # shellcheck disable=SC2016 # The backticks are Markdown.
  unused=$(sed -n '/^```sh$/,/^```$/p' "$deploy/../docs/operations/kubernetes.md" | grep -v '^```' | grep -vxFf followed.log) || true
  test -z "$unused" || fail "these commands of the manual have not run: $unused"
}

# shellcheck shell=bash
# A Kubernetes cluster of one machine, for check-kubernetes.sh. It needs the namespaces of check-containers.sh.

# Imports an image named $1 with the program $2 and its libraries. Further arguments go in its entry point.
import_program() {
  local entrypoint root
  entrypoint=$(printf ',"%s"' /program "${@:3}")
  root=$(mktemp -d -p .)
  chmod 755 "$root"
  cp "$(command -v "$2")" "$root/program"
  # `ldd` fails for a static program, and omits the loader of one that needs no library. `vatra` has the same loader.
  { ldd "$root/program" "$(command -v vatra)" 2>/dev/null || true; } | sed -n 's|^\t[^/]*\(/[^ ]*\).*|\1|p' | sort -u |
    xargs cp -L --parents -t "$root"
  tar -C "$root" -c . | podman --storage-driver vfs import -q --change "ENTRYPOINT [${entrypoint#,}]" - "$1"
  podman --storage-driver vfs save -q "$1" | ctr -n k8s.io images import -
}

# Starts a cluster of one machine: the control plane, the kubelet, kube-proxy, CoreDNS and containerd.
start_cluster() {
  ip link add host type veth peer name void
  ip address add 10.42.0.1/32 dev host
  ip link set host up
  ip link set void up
  ip route add default dev host

  # The kubelet changes these settings, which apply to the whole machine. Give it copies.
  for setting in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}; do
    cat "/proc/sys/$setting" >"${setting##*/}"
    mount --bind "${setting##*/}" "/proc/sys/$setting"
  done

  mkdir cni
  cat >cni/pods.conflist <<'CONF'
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
CONF
  cat >containerd.toml <<CONF
version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "$PWD/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni"}
CONF
  containerd -c containerd.toml 2>containerd.log &
  wait_until ctr version
  ctr -n k8s.io images import "$image"
  import_program localhost/pause:1 catatonit -P

  local admin
  admin=$(openssl rand -hex 16)
  echo "$admin,admin,admin,system:masters" >tokens.csv
  openssl genrsa -out accounts.key 2048
  etcd --data-dir etcd --unsafe-no-fsync 2>etcd.log &
  kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir pki --advertise-address 10.42.0.1 \
    --token-auth-file tokens.csv --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24 \
    --service-account-issuer https://check --service-account-key-file accounts.key \
    --service-account-signing-key-file accounts.key --kubelet-preferred-address-types InternalIP 2>apiserver.log &
  wait_until test -s pki/apiserver.crt

  export KUBECONFIG=$PWD/kubeconfig
  kubectl config set-cluster check --server https://10.42.0.1:6443 --certificate-authority pki/apiserver.crt
  kubectl config set-credentials admin --token "$admin"
  kubectl config set-context check --cluster check --user admin --namespace vatra
  kubectl config use-context check
  wait_until kubectl get --raw /readyz

  cat >kubelet.yaml <<'CONF'
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
featureGates: {KubeletInUserNamespace: true}
cgroupsPerQOS: false
enforceNodeAllocatable: []
failCgroupV1: false
failSwapOn: false
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
syncFrequency: 5s
clusterDNS: [10.42.0.1]
clusterDomain: cluster.local
resolvConf: ""
CONF
  kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --root-ca-file pki/apiserver.crt \
    --flex-volume-plugin-dir plugins 2>controllers.log &
  kube-scheduler --kubeconfig kubeconfig --leader-elect=false 2>scheduler.log &
  kubelet --kubeconfig kubeconfig --config kubelet.yaml --hostname-override host --node-ip 10.42.0.1 \
    --volume-plugin-dir "$PWD/plugins" 2>kubelet.log &
  kube-proxy --kubeconfig kubeconfig --hostname-override host --proxy-mode nftables --cluster-cidr 10.244.0.0/24 \
    --conntrack-max-per-core 0 2>proxy.log &
  cat >Corefile <<'CONF'
. {
  bind 10.42.0.1
  kubernetes cluster.local {
    kubeconfig kubeconfig check
  }
}
CONF
  coredns >coredns.log 2>&1 &
  wait_until kubectl wait --for condition=Ready node/host
}

# Creates an empty local volume named $1 with the access mode $2. Like a new disk, it belongs to root.
create_volume() {
  mkdir "/var/lib/$1"
  kubectl create -f - <<CONF
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1}
spec:
  capacity: {storage: 10Gi}
  accessModes: [$2]
  local: {path: /var/lib/$1}
  nodeAffinity:
    required: {nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]]}
CONF
}

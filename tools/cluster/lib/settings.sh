# shellcheck shell=bash disable=SC2034
# Settings that all other files use: the paths of the cluster's state and programs, and its addresses.

cluster=${KUIK_CLUSTER:-dev}
state=$KUIK_CACHE/clusters/$cluster
pki=$state/pki
kubeconfig=$pki/admin.kubeconfig
images=$KUIK_CACHE/cluster-images-$CLUSTER_IMAGES_VERSION

n_nodes_max=9

# The registries by name. `system` has kuik's own images and never stops.
declare -A registry_address
domain=kuik.test

# set_addresses 4|6: sets all addresses for this IP version. Every cluster uses the same ones, since each has its own network.
# All hosts are in one subnet; the pods of node N are in 10.78.N.0/24 or fd78:0:0:N::/64.
set_addresses() {
  case $1 in
    4) network=10.77.0. network_bits=24 pods=10.78. pods_end=.0/24 all_pods=10.78.0.0/16 services=10.79.0. services_end=0/24
      everywhere=0.0.0.0 forwarding=net.ipv4.ip_forward at_once= ;;
    6) network=fd77:: network_bits=64 pods=fd78:0:0: pods_end=::/64 all_pods=fd78::/48 services=fd79:: services_end=/112
      everywhere=:: forwarding=net.ipv6.conf.all.forwarding at_once=nodad ;;
  esac
  ip_version=$1
  control_address=${network}10
  dns_address=${network}5
  registry_address=([source]=${network}6 [private]=${network}7 [system]=${network}8)
  service_network=$services$services_end
  api_service=${services}1
  dns_service=${services}10
}
set_addresses "$(cat "$state/ip" 2>/dev/null || echo 4)"

# A cluster keeps the version with which it was created.
kubernetes_version=$(cat "$state/kubernetes" 2>/dev/null || echo "${KUIK_KUBERNETES:-$KUBERNETES_VERSION}")
kubernetes=$KUIK_CACHE/kubernetes-${kubernetes_version/newest/$NEWEST_KUBERNETES_VERSION}
containerd2=$KUIK_CACHE/containerd-$CONTAINERD_VERSION
cni=/usr/lib/cni
coredns=$KUIK_CACHE/coredns-$COREDNS_VERSION
helm=$KUIK_CACHE/helm-$HELM_VERSION
helm4=$KUIK_CACHE/helm4-$HELM4_VERSION
export PATH=$kubernetes:$helm:$PATH

say() { printf '==> %s\n' "$*" >&2; }
die() { printf 'cluster: %s\n' "$*" >&2; exit 1; }

node_number() { echo "${1#n}"; }
node_address() { echo "$network$((10 + ${1#n}))"; }
node_pods() { echo "$pods${1#n}$pods_end"; }
# in_url ADDRESS: prints the address as in a URL, IPv6 in brackets
in_url() { if [ "$ip_version" = 6 ]; then echo "[$1]"; else echo "$1"; fi; }
node_names() { seq -f 'n%g' "$(cat "$state/nodes")"; }

require_tools() {
  local path
  [ "$kubernetes_version" != newest ] || [ -d "$kubernetes" ] || die "no $kubernetes: run tools/setup newest"
  for path in "$kubernetes" "$containerd2" "$cni" "$coredns" "$helm" "$helm4" "$images"; do
    [ -d "$path" ] || die "no $path: run tools/setup cluster"
  done
  # Every host mounts its own /tmp and /run.
  case $(realpath -m "$KUIK_CACHE")/ in
    /tmp/* | /run/*) die "nodes cannot access $KUIK_CACHE: set KUIK_CACHE to a directory outside /tmp and /run" ;;
  esac
}

# remember NODES CONTAINERD STORAGE IP: stores the options of a new cluster; an existing one keeps its options.
remember() {
  [ -e "$state/nodes" ] && return
  [ "$1" -le $n_nodes_max ] || die "at most $n_nodes_max nodes"
  case $2 in 1 | 2 | mixed) ;; *) die "--containerd must be 1, 2 or mixed" ;; esac
  case $3 in local | none) ;; *) die "--storage must be local or none" ;; esac
  case $4 in 4 | 6) ;; *) die "--ip must be 4 or 6" ;; esac
  mkdir -p "$state"
  echo "$2" >"$state/containerd"
  echo "$3" >"$state/storage"
  echo "$4" >"$state/ip"
  echo "$kubernetes_version" >"$state/kubernetes"
  set_addresses "$4"
  echo "$1" >"$state/nodes"
}

# Prints the containerd version of a node, 1 or 2. In a mixed cluster every second node has Debian's containerd 1.
node_containerd() {
  local choice
  choice=$(cat "$state/containerd")
  [ "$choice" = mixed ] || { echo "$choice"; return; }
  echo $((2 - ($(node_number "$1") + 1) % 2))
}

# wait_for SECONDS WHAT COMMAND...
wait_for() {
  local limit=$1 what=$2 end
  shift 2
  end=$((SECONDS + limit))
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $end ] || die "timed out after $limit s waiting for $what; see: tools/cluster/cluster log HOST"
    sleep 0.1
  done
}

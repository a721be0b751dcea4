# shellcheck shell=bash disable=SC2154 # settings.sh has the variables
# The network: a host `switch` with a bridge, and a veth pair from every other host to it. No host has a default route.

start_switch() {
  is_alive "$state/switch/init.pid" && return
  make_host switch plain
  enter switch ip link add bridge type bridge
  enter switch ip link set bridge up
}

# plug_in HOST ADDRESS...: connects a new host to the switch and sets its routes
plug_in() {
  local host=$1 init address n
  shift
  init=$(recorded "$state/$host/init.pid")
  # After a restart of the host, the kernel may not have removed its old interface yet.
  enter switch ip link del "to-$host" 2>/dev/null || true
  # Runs outside the switch's process namespace, which does not contain the other hosts' process ids.
  nsenter -t "$(recorded "$state/switch/init.pid")" -n \
    ip link add "to-$host" type veth peer name eth0 netns "$init"
  enter switch ip link set "to-$host" master bridge up
  for address in "$@"; do enter "$host" ip address add "$address/$network_bits" dev eth0 ${at_once:+"$at_once"}; done
  enter "$host" ip link set eth0 up
  enter "$host" ip route add "$service_network" dev eth0
  for n in $(seq "$n_nodes_max"); do
    [ "$host" = "n$n" ] || enter "$host" ip route add "$(node_pods "n$n")" via "$(node_address "n$n")"
  done
}

# limit_link HOST DEVICE MBIT|none: limits what a host sends through a device
limit_link() {
  enter "$1" tc qdisc del dev "$2" root 2>/dev/null || true
  [ "$3" = none ] || enter "$1" tc qdisc add dev "$2" root tbf rate "$3mbit" burst 64kb latency 200ms
}

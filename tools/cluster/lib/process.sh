# shellcheck shell=bash disable=SC2154 # settings.sh has the variables
# Hosts (sets of Linux namespaces, each with its own first process) and their programs. A pid file also contains the process's
# start time, so that a reused process id is never mistaken for ours. Killing a host's first process ends the whole host.

# The environment of all started programs. It contains nothing from the caller's environment.
clean_environment=(env -i HOME=/root LANG=C.UTF-8 "PATH=$kubernetes:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")

# start_time PID: fails if the process has ended. It may stay as a zombie for ever in a container whose first process reaps no orphans.
start_time() {
  local stat
  stat=$(cat "/proc/$1/stat" 2>/dev/null) || return 1
  set -- ${stat##*) }
  # The state, and the number of threads: the first thread is a zombie while the others are still ending.
  [ "$1 ${18}" != "Z 1" ] || return 1
  echo "${20}"
}

record() { echo "$2 $(start_time "$2")" >"$1"; }

is_alive() {
  local pid time
  [ -s "$1" ] && read -r pid time <"$1" && [ -n "$time" ] && [ "$(start_time "$pid")" = "$time" ]
}

is_gone() { ! is_alive "$1"; }

recorded() { cut -d' ' -f1 "$1"; }

kill_recorded() {
  if is_alive "$1"; then kill -9 "$(recorded "$1")" 2>/dev/null || true; fi
}

# first_child PID: prints the process's first child, and waits for it if needed
first_child() {
  local children end=$((SECONDS + 10))
  while [ $SECONDS -lt $end ]; do
    children=$(cat "/proc/$1/task/$1/children" 2>/dev/null || true)
    [ -z "$children" ] || { echo "${children%% *}"; return; }
    sleep 0.02
  done
  return 1
}

# make_host NAME KIND: creates the namespaces of a host. They exist until its first process ends.
make_host() {
  local host=$state/$1 outer inner
  is_alive "$host/init.pid" && return
  mkdir -p "$host/log" "$host/fs"
  setsid "${clean_environment[@]}" unshare -n -m -p -u -i --fork --kill-child --mount-proc --propagation private \
    -- sh "$here/init.sh" "$1" "$2" "$host" "$images/programs/pause" "$dns_address" >"$host/log/init.log" 2>&1 </dev/null 9>&- &
  outer=$!
  disown
  inner=$(first_child $outer) || die "$1 did not start: $(cat "$host/log/init.log")"
  record "$host/unshare.pid" $outer
  record "$host/init.pid" "$inner"
  # If the host has not started completely, it is stopped, so that the next attempt creates it again.
  (wait_for 30 "$1 to start" is_named "$inner" pause) && return
  kill_recorded "$host/init.pid"
  wait_for 10 "$1 to end" is_gone "$host/init.pid"
  exit 1
}

is_named() { [ "$(cat "/proc/$1/comm")" = "$2" ]; }

# enter HOST COMMAND...: runs a command in the host's namespaces
enter() {
  local init=$state/$1/init.pid
  is_alive "$init" || die "$1 is not up"
  shift
  nsenter -t "$(recorded "$init")" -n -m -p -u -i -- "$@"
}

# Runs a command of this machine in the cluster's network namespace, but in none of its other namespaces.
in_network() { nsenter -t "$(recorded "$state/control/init.pid")" -n -- "$@"; }

# Like in_network, but replaces this script, so that killing the script ends the command too.
become_in_network() { exec nsenter -t "$(recorded "$state/control/init.pid")" -n -- "$@"; }

# start HOST PROGRAM [NAME=VALUE...] COMMAND...: starts a program in the background; its output goes to HOST/log/PROGRAM.log
start() {
  local host=$state/$1 program=$2 init outer inner
  shift 2
  is_alive "$host/$program.pid" && return
  init=$(recorded "$host/init.pid")
  setsid nsenter -t "$init" -n -m -p -u -i -- "${clean_environment[@]}" "$@" \
    >>"$host/log/$program.log" 2>&1 </dev/null 9>&- &
  outer=$!
  disown
  inner=$(first_child $outer) || die "$program did not start: $(tail -5 "$host/log/$program.log")"
  record "$host/$program.pid" "$inner"
}

# stop HOST PROGRAM: kills the program
stop() {
  kill_recorded "$state/$1/$2.pid"
  wait_for 10 "$2 to end" is_gone "$state/$1/$2.pid"
}

# Removes the host's cgroups, as a reboot would. The next kubelet would need three seconds for leftover ones.
remove_cgroups() {
  local group
  for group in /sys/fs/cgroup/*/"kuik-$cluster-$1" "/sys/fs/cgroup/kuik-$cluster-$1"; do
    for _ in 1 2 3 4 5 6 7 8 9 10; do
      [ -d "$group" ] || break
      find "$group" -depth -type d -exec rmdir {} \; 2>/dev/null
      [ ! -d "$group" ] || sleep 0.2
    done
  done
}

# Creates the parent cgroup of a node, in every hierarchy of cgroups version 1, or in the only one of version 2.
make_cgroups() {
  local name=kuik-$cluster-$1 group controller controllers
  if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    mkdir -p "/sys/fs/cgroup/$name"
    # The kubelet requires every controller that it knows, even hugetlb.
    read -ra controllers </sys/fs/cgroup/cgroup.controllers
    for controller in "${controllers[@]}"; do echo "+$controller" >/sys/fs/cgroup/cgroup.subtree_control; done
    return
  fi
  for group in /sys/fs/cgroup/*/; do
    case $group in */unified/) continue ;; esac
    mkdir -p "$group$name"
    [ -f "${group}cpuset.cpus" ] || continue
    cat "${group}cpuset.cpus" >"$group$name/cpuset.cpus"
    cat "${group}cpuset.mems" >"$group$name/cpuset.mems"
  done
}

# watch_owner PID: runs `down` once that process has ended, for whatever reason
watch_owner() {
  local time
  time=$(start_time "$1") || die "no process $1"
  # shellcheck disable=SC2016
  setsid bash -c "$(declare -f start_time); "'while [ "$(start_time "$1")" = "$2" ]; do sleep 1; done; "$3" down; rm -f "$4"' \
    owner "$1" "$time" "$here/cluster" "$state.lock" >/dev/null 2>&1 </dev/null 9>&- &
  disown
}

#!/bin/sh
# The first process of a host: mounts the host's own directories, then becomes the reaper of its processes.
# usage: init.sh NAME KIND DIRECTORY REAPER NAMESERVER      KIND: node or plain
set -e
name=$1 kind=$2 directory=$3 reaper=$4 nameserver=$5
hostname "$name"
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/lock
mount -t tmpfs -o mode=1777 tmpfs /tmp
if [ "$kind" = node ]; then
  # The overlays contain the mount points, so that none is created on the machine itself.
  for path in /etc /var/lib; do
    mkdir -p "$directory/upper$path" "$directory/work$path"
    mount -t overlay overlay -o "lowerdir=$path,upperdir=$directory/upper$path,workdir=$directory/work$path" "$path"
  done
  for path in /var/lib/containerd /var/lib/kubelet /var/lib/cni /var/lib/volumes /var/log /etc/cni /etc/containerd; do
    mkdir -p "$directory/fs$path" "$path"
    mount --bind "$directory/fs$path" "$path"
  done
  mount --make-rshared /
fi
printf 'nameserver %s\n' "$nameserver" >/run/resolv.conf
# With systemd-resolved, /etc/resolv.conf is a link into /run, which is empty here.
resolv=$(realpath -m /etc/resolv.conf)
[ -e "$resolv" ] || { mkdir -p "$(dirname "$resolv")" && : >"$resolv"; }
mount --bind /run/resolv.conf "$resolv"
ip link set lo up
exec "$reaper"

# shellcheck shell=bash disable=SC2154
# Ceph's object gateway, with one monitor and one OSD. Debian's packages are unpacked, not installed.

install_server() { install_once "ceph-$CEPH_VERSION" unpack_ceph; }

unpack_ceph() { unpack_packages "$1" {ceph-base,ceph-common,ceph-mon,ceph-osd,radosgw}"=$CEPH_VERSION*"; }

start_server() {
  export_s3
  local lib fsid osd monitor="[v2:127.0.0.1:$((port + 1))]"
  lib=$installed/usr/lib/$(uname -m)-linux-gnu
  fsid=$(</proc/sys/kernel/random/uuid) osd=$(</proc/sys/kernel/random/uuid)
  # Only Ceph's programs get these variables; the command does not.
  local in_ceph=(env "PATH=$installed/usr/bin:$PATH" "CEPH_CONF=$data/ceph.conf"
    "LD_LIBRARY_PATH=$lib:$lib/ceph:$installed/lib/${lib##*/}" "PYTHONPATH=$installed/usr/lib/python3/dist-packages")
  mkdir "$data"/{mon,osd,rgw,run}
  cat >"$data/ceph.conf" <<CONF
[global]
fsid = $fsid
mon host = $monitor
public addr = 127.0.0.1
cluster addr = 127.0.0.1
ms bind msgr1 = false
ms bind port min = $((port + 2))
ms bind port max = $((port + 15))
auth cluster required = none
auth service required = none
auth client required = none
osd pool default size = 1
osd pool default pg num = 4
osd pool default pg autoscale mode = off
osd crush chooseleaf type = 0
mon data avail crit = 1
# The file is sparse.
bluestore block size = 10G
osd memory target = 1G
erasure code dir = $lib/ceph/erasure-code
osd class dir = $lib/rados-classes
plugin dir = $lib/ceph
mon data = $data/mon
osd data = $data/osd
rgw data = $data/rgw
run dir = $data/run
crash dir = $data/run
log file = $log
mon cluster log to file = false
CONF
  step "${in_ceph[@]}" monmaptool --create --fsid "$fsid" --addv a "$monitor" "$data/monmap"
  step "${in_ceph[@]}" ceph-mon --id a --mkfs --monmap "$data/monmap"
  daemon "${in_ceph[@]}" ceph-mon --id a --foreground
  step "${in_ceph[@]}" ceph osd new "$osd"
  step "${in_ceph[@]}" ceph-osd --id 0 --mkfs --osd-uuid "$osd"
  daemon "${in_ceph[@]}" ceph-osd --id 0 --foreground
  # By default the gateway insists on an encrypted connection to the monitor, which needs authentication.
  daemon "${in_ceph[@]}" radosgw --name client.rgw --foreground --ms-mon-client-mode=crc \
    --rgw-frontends="beast endpoint=127.0.0.1:$port"
  await request "http://127.0.0.1:$port"
  step "${in_ceph[@]}" radosgw-admin user create --uid=kuik --display-name=kuik \
    --access-key="$AWS_ACCESS_KEY_ID" --secret-key="$AWS_SECRET_ACCESS_KEY"
  await create_s3_bucket
}

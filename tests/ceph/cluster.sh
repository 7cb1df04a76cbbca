# shellcheck shell=bash
# Sourced by scripts/soak.d/replicated-storage: Ceph's daemons on the machines of scripts/soak-cluster.
# They run in a chroot of Debian's packages, so nothing is installed on the host. Its /state is $work/state.

in_ceph() { env -i PATH=/usr/sbin:/usr/bin:/bin chroot "${work:?}/root" "$@"; }
ceph() { in_ceph timeout 120 ceph "$@"; }

# start_daemon MACHINE TYPE
start_daemon() {
  local id=n$1
  [ "$2" != osd ] || id=$(($1 - 1))
  on "$1" setsid --fork chroot "$work/root" "/usr/bin/ceph-$2" -f --id "$id" --crush-location "root=default host=n$1" \
    >>"$work/state/output.log" 2>&1 3>&-
}

start_daemons() { for type in mon mgr osd mds; do start_daemon "$1" $type; done; }

add_key() { in_ceph ceph-authtool /state/keyring --gen-key --name "$@"; }

# create_ceph ROOT: creates the file system "shared". The active manager and MDS are on n1.
create_ceph() {
  local directory i uuid
  mkdir -p "$1"/{dev,proc,sys,tmp,state,etc/ceph} "$work"/{root,state}
  mount --bind --make-private "$1" "$work/root"
  for directory in /dev /proc /sys "$work/state"; do mount --bind "$directory" "$work/root/${directory##*/}"; done
  cp tests/ceph/ceph.conf "$work/root/etc/ceph"
  add_key mon. --create-keyring --cap mon 'allow *'
  add_key client.admin --cap mon 'allow *' --cap mgr 'allow *' --cap osd 'allow *' --cap mds 'allow *'
  add_key client.csi --cap mon 'allow r' --cap mgr 'allow rw' --cap osd 'allow rw tag cephfs *=*' --cap mds 'allow rw'
  in_ceph monmaptool --create --fsid "$(in_ceph ceph-conf fsid)" /state/monmap
  for i in 1 2 3; do
    in_ceph monmaptool --addv n$i "[v2:192.0.2.$i:3300,v1:192.0.2.$i:6789]" /state/monmap
    add_key mgr.n$i --cap mon 'profile mgr' --cap osd 'allow *' --cap mds 'allow *'
    add_key mds.n$i --cap mon 'profile mds' --cap mgr 'profile mds' --cap osd 'allow *' --cap mds allow
    add_key osd.$((i - 1)) --cap mon 'profile osd' --cap mgr 'profile osd' --cap osd 'allow *'
    mkdir "$work"/state/{mgr.n$i,mds.n$i,osd.$((i - 1))}
  done
  for i in 1 2 3; do
    in_ceph ceph-mon --mkfs --id n$i --monmap /state/monmap
    start_daemon $i mon
  done
  start_daemon 1 mgr
  for i in 1 2 3; do
    uuid=$(cat /proc/sys/kernel/random/uuid)
    ceph osd new "$uuid" $((i - 1))
    in_ceph ceph-osd --mkfs --id $((i - 1)) --osd-uuid "$uuid" 2>>"$work/state/output.log"
    start_daemon $i osd
  done
  start_daemon 1 mds
  ceph osd pool create metadata 4
  ceph osd pool create data 4
  ceph fs new shared metadata data
  # The time for which the files of a dead client stay locked; 60 s by default.
  ceph fs set shared session_timeout 30
  eventually n1=up:active ceph mds stat
  eventually '"available": true' ceph mgr stat
  for i in 2 3; do
    start_daemon $i mgr
    start_daemon $i mds
  done
  ceph fs subvolumegroup create shared csi
  ceph_is_redundant
}

ceph_state() {
  ceph status --format json | jq -r '"\(.quorum | length) monitors, \(.osdmap.num_up_osds) OSDs, " +
    "\(.fsmap["up:standby"]) standbys, \([.pgmap.pgs_by_state[].state_name] | join(" "))"'
}
ceph_is_redundant() { eventually '^3 monitors, 3 OSDs, 2 standbys, active+clean$' ceph_state; }

# shellcheck shell=bash
# Functions for the files in this directory, besides those of scripts/soak-cluster.

# shellcheck source=/dev/null
. scripts/debian-image

# add_on_image ADD_ON IMAGE CONFIG SOURCE:TARGET...: builds the image IMAGE:soak, unless its inputs are unchanged.
# CONFIG is a JSON object with fields such as Entrypoint and User. A source is a file, a link or a directory.
# The image also has /tmp and the Debian packages in $PACKAGES.
add_on_image() {
  local images=${built:?}/images/$1 files=("${@:4}") root inputs file packages
  root=$images/$2
  inputs=$(echo "$* ${PACKAGES:-}"; [ $# = 3 ] || find "${files[@]%:*}" -printf '%p %s %T@\n')
  [ "$inputs" != "$(cat "$root/inputs" 2>/dev/null)" ] || return 0
  rm -rf "$root"
  install -d -m 1777 "$root/fs/tmp"
  read -ra packages <<<"${PACKAGES:-}"
  [ ${#packages[@]} = 0 ] || unpack_packages "$root" "${packages[@]}"
  for file in "${files[@]}"; do
    mkdir -p "$(dirname "$root/fs/${file##*:}")"
    cp -aT --remove-destination "${file%:*}" "$root/fs/${file##*:}"
  done
  work=$images IMAGE_CONFIG=$3 pack_image "$2"
  rm -rf "$root/fs" "$root/image" "$root/packages"
  echo "$inputs" >"$root/inputs"
}

# replace_images REPOSITORY=IMAGE...: copies a manifest from standard input, with IMAGE:soak in place of any tag or digest
# of REPOSITORY, in arguments too. No registry is reachable, so the pull policy Always becomes IfNotPresent.
replace_images() {
  local pair repository edits=(-e 's/(imagePullPolicy: *)"?Always"?/\1IfNotPresent/')
  for pair; do
    repository=${pair%=*}
    edits+=(-e "s#([ =\"'])${repository//./\\.}[:@][A-Za-z0-9_.:@-]+#\\1${pair##*=}:soak#")
    edits+=(-e "s#(image: *[\"']?)${repository//./\\.}([\"']?)\$#\\1${pair##*=}:soak\\2#")
  done
  sed -E "${edits[@]}"
}

# import_images ADD_ON [IMAGE]: imports all of its images, or one, into each node
import_images() {
  local archive i imports
  for archive in "$built/images/$1"/${2:-*}/image.tar; do
    imports=()
    for i in 1 2 3; do
      on $i "${shoal:?}" image --data "${cluster:?}/n$i" import "$archive" &
      imports+=($!)
    done
    for i in "${imports[@]}"; do wait "$i"; done
  done
}

# start_fixture NAME COMMAND...: runs a server until the step ends, and logs to $cluster/fixtures/NAME.log. Pods reach it at
# 192.0.2.254, which belongs to no node.
start_fixture() {
  stop_fixture "$1"
  mkdir -p "$cluster/fixtures"
  setsid "${@:2}" </dev/null >>"$cluster/fixtures/$1.log" 2>&1 3>&- &
  echo $! >"$cluster/fixtures/$1.pid"
  disown $!
}

stop_fixture() {
  [ -f "$cluster/fixtures/$1.pid" ] || return 0
  kill -9 -- "-$(cat "$cluster/fixtures/$1.pid")" 2>/dev/null || true
  rm "$cluster/fixtures/$1.pid"
}

# Runs a client command of Shoal against the node that kubectl uses.
shoal_client() { "$shoal" "$@" --server "https://192.0.2.${entry:?}:6443"; }

# wait_for_deployments NAMESPACE
wait_for_deployments() { kubectl wait -n "$1" --for=condition=Available deployment --all --timeout=600s --request-timeout=0; }

# The image busybox:soak, for the add-ons' workloads.
prepare_shared_images() {
  local applet
  if [ ! -d "$built/busybox" ]; then
    install -D /bin/busybox "$built/busybox/busybox"
    for applet in $(/bin/busybox --list | grep -vx busybox); do ln -s busybox "$built/busybox/$applet"; done
  fi
  add_on_image shared busybox '{"StopSignal": "SIGKILL"}' "$built/busybox:/bin"
}

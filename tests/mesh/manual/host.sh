#!/usr/bin/env bash
# The init process of an isolated test host: hides the machine's own state, then runs commands from standard input.
# Usage, in new namespaces only: host.sh DIRECTORY HOST-NAME BRIDGE BINARY CHECKOUT
set -euo pipefail
[ "$$" -eq 1 ] || { echo "host.sh must be the first process of its own namespaces" >&2; exit 1; }
dir=$1 name=$2 bridge=$3 binary=$4 checkout=$5
private=$dir/private
export HOME=$dir/home

mkdir -p "$private" "$HOME/shoal"
mount -t tmpfs tmpfs "$private"
mount -o bind,ro "$checkout" "$HOME/shoal"
# `make up` finds the binary under test in place of its quick build.
export CARGO=true CARGO_TARGET_DIR=$private/target
mkdir -p "$CARGO_TARGET_DIR/quick"
touch "$CARGO_TARGET_DIR/quick/shoal"
mount -o bind,ro "$binary" "$CARGO_TARGET_DIR/quick/shoal"
export PATH=$CARGO_TARGET_DIR/quick:$PATH

for path in /etc /usr/local; do
  mkdir -p "$private/upper$path" "$private/work$path"
  mount -t overlay overlay -o "lowerdir=$path,upperdir=$private/upper$path,workdir=$private/work$path" "$path"
done
for path in /var/lib /var/log /run; do
  mount -t tmpfs -o mode=0755 tmpfs "$path"
done
mount --make-rshared /

echo "$name" >/proc/sys/kernel/hostname
rm -rf /etc/resolv.conf /etc/shoal /etc/rancher
echo 'nameserver 192.0.2.1' >/etc/resolv.conf
# Cgroups are shared with the machine, and a node names its cgroup after its bridge.
mkdir -p /etc/shoal/config.d
printf '[network]\nbridge = "%s"\n' "$bridge" >/etc/shoal/config.d/test.toml

cd "$HOME"
timeout --kill-after=5 240 bash --norc -e -o pipefail || true
timeout --kill-after=5 60 shoal down --purge --yes </dev/null >/dev/null 2>&1

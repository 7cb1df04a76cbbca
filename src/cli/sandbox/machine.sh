#!/bin/sh
# PID 1 of a sandbox node. When it exits, the kernel kills the node's containers and removes their mounts and links.
# Arguments: NAME ADDRESS GATEWAY RESOLV_CONF COMMAND...
set -e
# The supervisor adds eth0 between these two lines.
echo
read -r _
exec 3<&0 >&2

echo "$1" >/proc/sys/kernel/hostname
ip link set lo up
ip link set eth0 up
ip address add "$2/24" dev eth0
ip route add default via "$3"
[ ! -e /etc/resolv.conf ] || mount -n --bind "$4" /etc/resolv.conf
[ ! -d /var/log ] || mount -n -t tmpfs tmpfs /var/log
# The mounts are slaves of the host's, so none propagates to the host.
mount -n --make-rshared /
shift 4

# Standard input closes when the supervisor stops the node. The inner shell becomes the node process. It runs in the
# foreground, because a background job would pass an ignored SIGINT on to its children.
sh -c '{ read -r _ <&3; kill -9 $$; } & exec "$@" </dev/null 3<&-' sh "$@"
exit

# shellcheck shell=bash
# Sourced by scripts/soak.d/replicated-storage: builds Ceph's chroot and the images in $built, unless they exist.

# shellcheck source=/dev/null
. scripts/debian-image

# build_ceph_csi SOURCE: links against Debian's libraries
build_ceph_csi() (
  mkdir "${work:?}/headers"
  cd "$work/headers" || exit
  apt-get download -qq -o APT::Sandbox::User=root lib{rados,rbd,cephfs}-dev lib{rados2,rbd1,cephfs2}
  for package in *.deb; do dpkg-deb -x "$package" .; done
  # go-ceph's tag "pacific" would remove calls that ceph-csi uses. It falls back if the cluster lacks them.
  CGO_ENABLED=1 CGO_CFLAGS=-I$PWD/usr/include CGO_LDFLAGS="-L$PWD/usr/lib/x86_64-linux-gnu -Wl,--allow-shlib-undefined" GOGC=400 \
    go build -C "$1" -tags ceph_preview '-gcflags=all=-N -l -dwarf=false' -o "${built:?}/cephcsi" \
    -ldflags="-s -w -X github.com/ceph/ceph-csi/internal/util.DriverVersion=${version:?}" ./cmd
)

# program_image FILE PACKAGE...: the image that is named after the program and runs it
program_image() {
  local name=${1##*/}
  if [ ! -f "$built/$name.tar" ]; then
    [ $# = 1 ] || unpack_packages "$work/$name" "${@:2}"
    install -D "$1" "$work/$name/fs/$name"
    IMAGE_CONFIG="{\"Entrypoint\": [\"/$name\"]}" pack_image "$name"
    mv "$work/$name/image.tar" "$built/$name.tar"
  fi
  mkdir -p "$work/$name"
  ln -s "$built/$name.tar" "$work/$name/image.tar"
}

# build_images SOURCE
build_images() {
  local sidecar
  if [ ! -L "$built/ceph/fs/bin/sh" ]; then
    unpack_packages "$built/ceph" ceph-mon ceph-osd ceph-mds ceph-mgr base-files dash coreutils
  fi
  # A manager imports every module that it finds, and ceph-csi needs only "volumes". That one imports "orchestrator".
  find "$built/ceph/fs/usr/share/ceph/mgr" -mindepth 1 -maxdepth 1 -type d ! -name volumes ! -name orchestrator -exec rm -r {} +
  [ -f "$built/cephcsi" ] || build_ceph_csi "$1"
  mkdir -p "$work"/cephcsi/fs/var/{run,log}/ceph
  ALONE='ceph-fuse fuse util-linux' program_image "$built/cephcsi" \
    librbd1 libcephfs2 libfuse2 libfmt9 mount dash coreutils
  scripts/csi-sidecars "${kept:?}/csi"
  for sidecar in provisioner resizer node-driver-registrar; do program_image "$kept/csi/csi-$sidecar"; done
}

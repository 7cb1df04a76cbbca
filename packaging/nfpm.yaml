# The .deb and .rpm packages. scripts/dist runs nfpm in a directory that holds `root`, the files to install, and `packaging`.
name: shoal
version: ${PACKAGE_VERSION}
release: "1"
arch: ${PACKAGE_ARCH}
platform: linux
section: admin
priority: optional
maintainer: The Shoal authors
license: Apache-2.0
description: |
  Container orchestrator with the Kubernetes API, in one binary
  Shoal runs a Kubernetes-compatible cluster without add-ons: the API server,
  store, container runtime, pod network, DNS and Ingress are built in.
# nft 0.9.8 rejects the node's rules.
overrides:
  deb: { depends: [nftables (>= 1.0.0)] }
  rpm: { depends: [nftables >= 1.0.0] }
# wireguard-go encrypts pod traffic if the kernel lacks WireGuard.
recommends: [ca-certificates, kmod, wireguard-go]
umask: 0o022
contents:
  - { src: root/bin/shoal, dst: /usr/bin/shoal }
  - { src: root/lib/systemd/system/shoal.service, dst: /usr/lib/systemd/system/shoal.service }
  - { src: root/lib/systemd/system/shoal-boot.service, dst: /usr/lib/systemd/system/shoal-boot.service }
  - { src: packaging/networkmanager.conf, dst: /usr/lib/NetworkManager/conf.d/90-shoal.conf, file_info: { mode: 0o644 } }
  - { dst: /etc/shoal, type: dir }
  - { src: root/etc/shoal/config.toml, dst: /etc/shoal/config.toml, type: "config|noreplace" }
  - { src: root/share/man/man1/*, dst: /usr/share/man/man1/ }
  - { src: root/share/bash-completion/completions/shoal, dst: /usr/share/bash-completion/completions/shoal }
  - { src: root/share/fish/vendor_completions.d/shoal.fish, dst: /usr/share/fish/vendor_completions.d/shoal.fish }
  - { src: root/share/zsh/site-functions/_shoal, dst: /usr/share/zsh/vendor-completions/_shoal, packager: deb }
  - { src: root/share/zsh/site-functions/_shoal, dst: /usr/share/zsh/site-functions/_shoal, packager: rpm }
  # rpm removes only the directories that a package owns, and these programs may not be installed.
  - { dst: /usr/lib/NetworkManager, type: dir, packager: rpm }
  - { dst: /usr/lib/NetworkManager/conf.d, type: dir, packager: rpm }
  - { dst: /usr/share/bash-completion, type: dir, packager: rpm }
  - { dst: /usr/share/bash-completion/completions, type: dir, packager: rpm }
  - { dst: /usr/share/fish, type: dir, packager: rpm }
  - { dst: /usr/share/fish/vendor_completions.d, type: dir, packager: rpm }
  - { dst: /usr/share/zsh, type: dir, packager: rpm }
  - { dst: /usr/share/zsh/site-functions, type: dir, packager: rpm }
  - { src: root/share/doc/shoal, dst: /usr/share/doc/shoal, type: tree }
  - { src: root/share/doc/shoal/LICENSE, dst: /usr/share/doc/shoal/copyright, packager: deb }
scripts:
  postinstall: packaging/postinstall.sh
  preremove: packaging/preremove.sh
  postremove: packaging/postremove.sh
# Older releases of dpkg and rpm cannot read zstd.
deb: { compression: gzip }
rpm: { compression: gzip, buildhost: localhost }

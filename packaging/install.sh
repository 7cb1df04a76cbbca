#!/bin/sh
# Installs or upgrades Shoal from a package file or a base URL, and starts the node. See `install.sh --help`.
#
# All work happens in `main`, on the last line, so that a truncated download of this script does nothing.
set -eu

# `make release` fills these in.
release_key=''
release_url=''

usage() {
  cat <<'EOF'
Usage: install.sh [OPTIONS] SOURCE [-- FLAGS OF `shoal up`]

Installs or upgrades Shoal and starts the node as a systemd service.

SOURCE is a .deb, .rpm or .tar.gz file, the URL of one, or a directory or base URL that holds
the output of `make release` or `make dist`. A script that was published with its URL needs none.

Downloads are verified against the SHA256SUMS file beside them. The script of a signed release
contains the public key, and also requires a valid SHA256SUMS.minisig. It stores the key in the
setting upgrade.public_keys, with which this script and `shoal upgrade` verify later releases.

Options:
  --join HOST:PORT    Join the cluster of this node, instead of creating a new cluster
  --token-file FILE   File with the join token from `shoal token create`
  --token TOKEN       Avoid: other users can see the token. Use --token-file
  --format FORMAT     Package to take from a directory or base URL: deb, rpm or tar.gz
                      [default: the format of this host's package manager]
  --public-key KEY    Require a signature by this minisign key, given as text or as a file
  --no-start          Install and configure the node, but do not start it
  --units DIR         Write everything below DIR and start nothing (tar.gz only)
  -h, --help          Print this help

Examples:
  curl -fsSL https://files.example.com/shoal/install.sh | sudo sh -s https://files.example.com/shoal
  sudo sh install.sh shoal_0.3.0_amd64.deb
  sudo sh install.sh --join 10.0.0.1:6443 --token-file token https://files.example.com/shoal
  sudo sh install.sh target/dist -- --node-label disk=ssd
EOF
}

fail() {
  printf 'error: %s\n' "$1" >&2
  exit "${2:-1}"
}

has() {
  command -v "$1" >/dev/null 2>&1
}

architecture() {
  case $(uname -m) in
    x86_64) echo amd64 ;;
    aarch64 | arm64) echo arm64 ;;
    *) fail "there is no package for $(uname -m); Shoal runs on amd64 and arm64" ;;
  esac
}

native_format() {
  if [ -n "$units" ]; then echo tar.gz
  elif has apt-get && has dpkg; then echo deb
  elif has rpm && { has dnf || has yum || has zypper; }; then echo rpm
  else echo tar.gz
  fi
}

# fetch FROM TO MAXIMUM_MIB
fetch() (
  # In blocks of 512 bytes. A lower limit of the caller stays.
  ulimit -f $(($3 * 2048)) 2>/dev/null || true
  trap '' XFSZ
  case $1 in
    file://*) cp -- "${1#file://}" "$2" ;;
    http://* | https://*)
      if has curl; then
        curl --fail --silent --show-error --location --retry 3 --connect-timeout 20 --speed-time 60 --output "$2" "$1"
      elif has wget; then
        wget -q -T 60 -O "$2" "$1"
      else
        fail "downloading needs curl or wget"
      fi
      ;;
    *) cp -- "$1" "$2" ;;
  esac || fail "failed to fetch $1"
)

# Prints a file without a byte order mark, carriage returns, empty lines and spaces around lines.
clean_lines() {
  tr -d '\000\357\273\277\376\377' <"$1" | tr '\r' '\n' | sed 's/^[[:space:]]*//; s/[[:space:]]*$//; /^$/d'
}

# Prints "CHECKSUM NAME" for each line of SHA256SUMS, whether it was written in text mode, binary mode or on Windows.
checksums() {
  clean_lines "$work/SHA256SUMS" | sed 's/[[:space:]]\{1,\}\*\{0,1\}/ /'
}

# print_settings [FILE...]: prints the node's configuration and these files, without comments.
print_settings() {
  sed 's/#.*//' "$units/etc/shoal/config.toml" "$units"/etc/shoal/config.d/*.toml "$units/etc/shoal/environment" "$@" \
    2>/dev/null || true
}

# Sets `keys` to the public keys of which one must have signed SHA256SUMS, and `host_keys` to those that the node trusts.
read_keys() {
  host_keys=$(print_settings | tr -c 'A-Za-z0-9+/' '\n' | grep -xE 'RW[A-Za-z0-9+/]{54}' | tr '\n' ' ')
  keys=${public_key:-${host_keys:-$release_key}}
  [ -n "$public_key" ] || return 0
  [ ! -e "$public_key" ] || keys=$(clean_lines "$public_key" | sed '/^untrusted comment:/d')
  case ${#keys}:$keys in
    *:*[!A-Za-z0-9+/]*) ;;
    56:RW*) return 0 ;;
  esac
  fail "--public-key takes a minisign.pub file, or its second line, which starts with RW" 2
}

# verify_ed25519 MESSAGE SIGNATURE: both are files in the current directory, like key.der
verify_ed25519() {
  openssl pkeyutl -verify -pubin -keyform DER -inkey key.der -rawin -in "$1" -sigfile "$2" >/dev/null 2>&1
}

# Does the work of `minisign -V`, which few hosts have. A key and a signature both start with two bytes for the algorithm
# and eight for the key's ID. A second signature covers the first one and the trusted comment.
verify_with_openssl() (
  cd "$work" || exit
  # The DER header of an Ed25519 public key (RFC 8410).
  { echo MCowBQYDK2VwAyEA | base64 -d; echo "$key" | base64 -d | tail -c 32; } >key.der
  tr -d '\r' <SHA256SUMS.minisig >lines
  sed -n 2p lines | base64 -d >record 2>/dev/null || exit
  sed -n 4p lines | base64 -d >comment-signature 2>/dev/null || exit
  tail -c +11 record >signature
  { cat signature; sed -n '3s/^trusted comment: //p' lines | tr -d '\n'; } >comment
  case $(head -c 2 record) in
    ED) openssl dgst -blake2b512 -binary SHA256SUMS >message ;;
    Ed) cp SHA256SUMS message ;;
    *) false ;;
  esac && verify_ed25519 message signature && verify_ed25519 comment comment-signature
)

# Succeeds if `key` has signed SHA256SUMS.
is_signed() {
  if openssl pkeyutl -help 2>&1 | grep -q -e -rawin && openssl dgst -blake2b512 /dev/null >/dev/null 2>&1; then
    verify_with_openssl
  elif has minisign; then
    minisign -V -q -P "$key" -m "$work/SHA256SUMS"
  else
    fail "verifying the signature needs OpenSSL 3 or minisign; install the package openssl or minisign"
  fi
}

# Copies SHA256SUMS to the work directory. If there are keys, verifies its signature and sets `signer`.
get_checksums() {
  fetch "$base/SHA256SUMS" "$work/SHA256SUMS" 16
  if [ -z "$keys" ]; then
    case $base in http*://*) echo "warning: without --public-key, only checksums are verified" >&2 ;; esac
    return 0
  fi
  fetch "$base/SHA256SUMS.minisig" "$work/SHA256SUMS.minisig" 1 ||
    fail "the signature of SHA256SUMS is missing; nothing was installed"
  for key in $keys; do
    is_signed || continue
    signer=$key
    echo "SHA256SUMS is signed by $key"
    return 0
  done
  fail "SHA256SUMS has no valid signature by the key ${keys% }; nothing was installed. To trust another key, pass --public-key"
}

# sets_public_keys FLAG...: succeeds if the host's configuration, these flags or their --config file have the setting.
sets_public_keys() {
  previous=''
  for flag; do
    echo "$flag"
    case $previous:$flag in
      --config:* | *:--config=*) file=${flag#--config=}; print_settings "$file" "${file%.*}".d/*.toml ;;
    esac
    previous=$flag
  done | { cat; print_settings; } | grep -qi public_keys
}

# Sets `package` to a verified copy of the package in the work directory.
get_package() {
  case $source in
    *.deb | *.rpm | *.tar.gz | *.tgz)
      base=$(dirname -- "$source") name=$(basename -- "$source")
      case $source in
        *://*) get_checksums ;;
        *) [ -f "$source" ] || fail "$source does not exist"
           # A local file needs no checksum, and the SHA256SUMS beside it may be that of another download.
           if [ -n "$public_key$host_keys" ] || grep -qsF -- "$name" "$base/SHA256SUMS"; then
             get_checksums
           elif [ -n "$keys" ]; then
             echo "warning: $name is not verified, because no SHA256SUMS beside it lists it" >&2
           fi ;;
      esac
      ;;
    *)
      case $source in
        *://*) ;;
        *) [ -d "$source" ] || fail "$source is not a .deb, .rpm or .tar.gz file, a directory or a URL" 2 ;;
      esac
      base=${source%/} arch=$(architecture) format=${format:-$(native_format)}
      get_checksums
      name=$(checksums | cut -d' ' -f2 | grep -x "shoal_[0-9A-Za-z.+~-]*_$arch\\.$format" | sort -V | tail -n 1)
      [ -n "$name" ] || fail "$base/SHA256SUMS lists no $format package for $arch"
      ;;
  esac
  package=$work/$name
  fetch "$base/$name" "$package" 2048
  [ -f "$work/SHA256SUMS" ] || return 0
  checksums | grep -qxF -- "$(sha256sum <"$package" | cut -d' ' -f1) $name" ||
    fail "the checksum of $name does not match SHA256SUMS; nothing was installed. Download the file again"
}

# check_host FLAG...: lets the package's binary probe the host before anything is installed. It accepts an existing node.
check_host() {
  [ -z "$units" ] || return 0
  mkdir "$work/probe"
  probe=$work/probe/usr/bin/shoal
  case $package in
    *.deb) dpkg-deb --extract "$package" "$work/probe" ;;
    *.rpm) rpm2cpio "$package" | (cd "$work/probe" && cpio -id --quiet --no-absolute-filenames '*usr/bin/shoal') ;;
    *) mkdir "$work/probe/usr" && tar -xzf "$package" -C "$work/probe/usr" --strip-components=1 ;;
  esac 2>/dev/null || rm -f "$probe"
  if [ ! -x "$probe" ]; then
    echo "warning: the host is checked only after the package is installed, because its binary cannot be run from $work" >&2
  elif ! report=$("$probe" install --help 2>&1); then
    fail "this host is unsupported: the binary in $name does not run ($report). Check the host's architecture and C library"
  # Releases before 0.3.0 have no check.
  elif echo "$report" | grep -q -e --check; then
    report=$("$probe" install --check -- "$@" 2>&1 </dev/null) || case $? in
      2) printf '%s\n' "$report" >&2; exit 2 ;; # An invalid flag.
      # Without systemd, this may be the build of an image for another machine, and `shoal install` warns.
      *) [ ! -d /run/systemd/system ] || { printf '%s\n' "$report" >&2; exit 1; } ;;
    esac
  fi
  rm -rf "$work/probe"
}

# Installs the package and sets `shoal` to its binary.
install_package() {
  shoal=/usr/bin/shoal
  case $package in
    *.tar.gz | *.tgz)
      [ -n "$units" ] || has nft || fail "the program 'nft' is missing; install the nftables package first"
      mkdir "$work/unpacked"
      tar -xzf "$package" -C "$work/unpacked" --strip-components=1 || fail "failed to unpack $name"
      shoal=$work/unpacked/bin/shoal
      "$shoal" version >/dev/null ||
        fail "the binary in $name does not run. Check its architecture, and that TMPDIR is not mounted noexec"
      ;;
    *.deb)
      [ -z "$units" ] || fail "--units needs a .tar.gz file" 2
      # apt reads the file as an unprivileged user. `shoal install` edits the configuration, so keep the local one.
      chmod 755 "$work"
      chmod 644 "$package"
      # The package depends on nftables and recommends wireguard-go.
      { has nft && has wireguard-go; } || apt-get update -qq || true
      DEBIAN_FRONTEND=noninteractive apt-get install -y -o Dpkg::Options::=--force-confold "$package" </dev/null ||
        fail "apt-get failed to install $name"
      ;;
    *.rpm)
      [ -z "$units" ] || fail "--units needs a .tar.gz file" 2
      if has dnf; then dnf install -y "$package"
      elif has yum; then yum install -y "$package"
      elif has zypper; then zypper --non-interactive install --allow-unsigned-rpm "$package"
      else rpm --upgrade --replacepkgs "$package"
      fi </dev/null || fail "failed to install $name"
      ;;
  esac
}

check_options() {
  source=${source:-$release_url}
  [ -n "$source" ] || { usage >&2; exit 2; }
  case $format in
    '' | deb | rpm | tar.gz) ;;
    *) fail "--format takes deb, rpm or tar.gz" 2 ;;
  esac
  [ -z "$token_file" ] || [ -r "$token_file" ] || fail "cannot read the token file $token_file" 2
  [ -n "$units" ] || [ "$(id -u)" -eq 0 ] || fail "installing needs root; run this script with sudo"
  [ -n "$units" ] || ! $start || [ -d /run/systemd/system ] ||
    fail "systemd is not running. Install with --no-start, and have your init system run 'shoal up'"
}

main() {
  source='' join='' token='' token_file='' format='' units='' public_key='' signer='' start=true
  while [ $# -gt 0 ]; do
    option=$1
    shift
    case $option in
      -h | --help) usage; exit 0 ;;
      --) break ;;
      --no-start) start=false ;;
      --*=*) set -- "${option%%=*}" "${option#*=}" "$@" ;;
      --join | --token | --token-file | --format | --units | --public-key)
        # An empty --join, from an unset variable, would found a second cluster.
        [ -n "${1:-}" ] || fail "$option needs a value" 2
        case $option in
          --join) join=${join:+$join,}$1 ;;
          --token) token=$1 ;;
          --token-file) token_file=$1 ;;
          --format) format=$1 ;;
          --units) units=$1 ;;
          --public-key) public_key=$1 ;;
        esac
        shift
        ;;
      -*) fail "unknown option $option; flags of 'shoal up' go after --" 2 ;;
      *) [ -z "$source" ] || fail "more than one source: $source and $option" 2
         source=$option ;;
    esac
  done
  check_options
  read_keys

  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  trap 'exit 130' INT TERM HUP
  get_package
  [ -z "$join" ] || set -- --join "$join" "$@"
  [ -z "$token_file" ] || set -- --token-file "$token_file" "$@"
  check_host "$@"
  install_package
  # After the installation, because the configuration of a signed .deb or .rpm already has the key.
  if [ -n "$signer" ] && ! sets_public_keys "$@"; then
    set -- --set "upgrade.public_keys=$signer" "$@"
  elif [ -n "$signer" ] && ! print_settings | grep -qF "$signer"; then
    echo "warning: 'shoal upgrade' follows upgrade.public_keys, to which $signer was not added" >&2
  fi

  [ -z "$token" ] || export SHOAL_TOKEN="$token"
  if [ -n "$units" ]; then
    "$shoal" install --units "$units" -- "$@"
  elif $start; then
    "$shoal" install --now -- "$@"
  else
    "$shoal" install -- "$@"
  fi
}

# Without the braces, a download that ends after `main` would run it without its arguments.
{ main "$@"; }

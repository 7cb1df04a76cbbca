# shellcheck shell=bash
# Sourced on an isolated test host before docs/use/your-application.md. It starts a node, and replaces what the page needs
# from outside: Docker by Buildah, two images of Docker Hub by Debian's programs, and Let's Encrypt by Pebble.
site=visits.example.com address=192.0.2.11 outside=/run/outside
mkdir -p $outside /var/lib/shoal/images
mount -t tmpfs tmpfs /mnt
echo "$address $HOSTNAME $site" >>/etc/hosts
export STORAGE_DRIVER=vfs BUILDAH_ISOLATION=chroot
# `shoal image push` tries docker and podman first, if they are installed.
export DOCKER_HOST=unix://$outside/no-engine CONTAINER_HOST=unix://$outside/no-engine

docker() {
  case "$1 $2" in
    "build -t") buildah build --pull-never "${@:2}" ;;
    *) echo "the test does not support: docker $*" >&2 && false ;;
  esac
}

build_base_images() {
  local container root redis
  container=$(buildah from scratch)
  root=$(buildah mount "$container")
  install -D "$(command -v busybox)" "$root/bin/busybox"
  chroot "$root" /bin/busybox --install -s /bin
  buildah commit --quiet "$container" docker.io/library/busybox:1.37
  # Debian's redis-server is a link to this program, in a package that also starts a service.
  redis=$(command -v redis-check-rdb)
  cp "$redis" "$root/bin/redis-server"
  ldd "$redis" | grep -o '/[^ ]*' | xargs cp --parents --dereference -t "$root"
  # Some libraries, such as those of a compiler in /opt, are found only through the cache.
  cp --parents /etc/ld.so.cache "$root"
  buildah config --workingdir /data "$container"
  buildah commit --quiet "$container" docker-archive:/var/lib/shoal/images/redis.tar:docker.io/library/redis:7
}

start_pebble() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=pebble \
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE -keyout $outside/api.key -out $outside/api.crt
  cat >$outside/pebble.json <<END
{"pebble": {"listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000",
  "certificate": "$outside/api.crt", "privateKey": "$outside/api.key", "httpPort": 80, "tlsPort": 443}}
END
  pebble-challtestsrv -dns01=127.0.0.1:8053 -management=127.0.0.1:8055 -http01= -https01= -tlsalpn01= \
    -defaultIPv6= -defaultIPv4=$address >$outside/dns.log 2>&1 &
  PEBBLE_VA_NOSLEEP=1 pebble -config $outside/pebble.json -dnsserver 127.0.0.1:8053 >$outside/pebble.log 2>&1 &
  curl -fsS --retry 60 --retry-delay 1 --retry-all-errors --cacert $outside/api.crt -o $outside/root.crt \
    https://127.0.0.1:15000/roots/0
  export CURL_CA_BUNDLE=$outside/root.crt
}

# Checks the state that the page leaves, independently of the output that it shows.
check_application() {
  curl -fsS "https://$site/" | grep -x 'Welcome, visitor 3'
  shoal backup verify /mnt/backups --passphrase-file passphrase.txt
  until shoal backup list /mnt/backups --passphrase-file passphrase.txt | grep 'complete *schedule'; do sleep 1; done
  shoal why -n visits
}

build_base_images
shoal up >shoal.log 2>&1 &
start_pebble
until shoal status --check >/dev/null 2>&1; do sleep 1; done
shoal config set acme.directory=https://127.0.0.1:14000/dir acme.ca_file=$outside/api.crt

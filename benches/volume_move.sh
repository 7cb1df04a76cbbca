#!/usr/bin/env bash
# Moves a PostgreSQL volume between two nodes under pgbench's load, and copies the same live data with rsync.
#   sudo benches/volume_move.sh BINARY [MEBIBYTES] [ROUNDS]
# The defaults are 5120 MiB and 2 rounds. TMPDIR needs three times that size free, and 2 GiB.
#   IMAGE    an archive from scripts/postgresql-image (default: built now)
#   RATE     transactions per second (default: 500)
#
# The stop is the longest gap between two committed transactions, so it includes PostgreSQL's shutdown and start and the
# client's reconnection. The first pass ends with a sync of the copy, so its counterpart is rsync followed by a sync. rsync
# does not encrypt here. The move compresses, and pgbench's tables compress well, so rsync also runs with Zstandard.
# The page cache is left alone, and the two take turns in going first.
set -euo pipefail
shopt -s inherit_errexit
[ $# -ge 1 ] || { sed -n '2,6s/^# \?//p' "$0" >&2; exit 2; }
SHOAL=$(realpath "$1") mebibytes=${2:-5120} rounds=${3:-2}

if [ -z "${work:-}" ]; then
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  mkdir -p "$work/postgresql"
  if [ -n "${IMAGE:-}" ]; then cp "$IMAGE" "$work/postgresql/image.tar"; else
    "$(dirname "$0")/../scripts/postgresql-image" "$work/postgresql/image.tar"
  fi
  export work kept=$work
  unshare --net --mount --propagation private "$0" "$SHOAL" "$mebibytes" "$rounds"
  exit
fi

# shellcheck source=scripts/soak-cluster
. "$(dirname "$0")/../scripts/soak-cluster"
unset "${!SHOAL@}"
export SHOAL_AGENT_LEAST_FREE_DISK=0
helpers=()
end() {
  local status=$?
  [ $status = 0 ] || { kubectl get pods,pvc,events -o wide; tail -n 20 "$work"/*.log; } || true
  [ ${#helpers[@]} = 0 ] || kill "${helpers[@]}" 2>/dev/null || true
  stop_cluster
}
trap end EXIT

client() { kubectl exec client -- env PGHOST="$address" PGDATABASE=postgres "$@"; }
sql() { client psql -qAt -c "$1"; }
now_ms() { date +%s%3N; }
node_of() { kubectl get pod db-0 -o 'jsonpath={.spec.nodeName}' | tr -d n; }

start_database() {
  kubectl apply -f - <<YAML >/dev/null
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: $((mebibytes + 1024))Mi}}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}
      containers:
      - name: main
        image: postgresql:soak
        env: [{name: PGDATA, value: /data/db}, {name: TZ, value: UTC}]
        volumeMounts: [{name: data, mountPath: /data}]
        command:
        - sh
        - -ec
        - |
          [ -e \$PGDATA/PG_VERSION ] || { initdb -A trust --locale=C; echo host all all all trust >>\$PGDATA/pg_hba.conf; }
          exec postgres -h '*' -k '' -c max_wal_size=256MB
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  securityContext: {runAsUser: 999}
  terminationGracePeriodSeconds: 0
  containers: [{name: main, image: "postgresql:soak", command: [sleep, infinity]}]
YAML
  address=$(kubectl get service db -o 'jsonpath={.spec.clusterIP}')
  eventually '^1$' sql 'select 1'
  volume=$(kubectl get pvc data-db-0 -o 'jsonpath={.spec.volumeName}')
  # One unit of scale is 15 MiB, and the write-ahead log takes the rest.
  local scale=$(((mebibytes - (mebibytes > 512 ? 256 : mebibytes / 2)) / 15 + 1))
  command kubectl exec client -- pgbench -h "$address" -iq -s $scale postgres 2>"$work/pgbench.log"
  sql checkpoint
  command kubectl exec client -- sh -c \
    "while :; do PGCONNECT_TIMEOUT=2 pgbench -h $address -n -c 4 -R ${RATE:-500} -T 86400 postgres; sleep 0.05; done" &>/dev/null &
  helpers+=($!)
  eventually '^t$' sql 'select count(*) > 1000 from pgbench_history'
}

start_rsync() {
  mkdir -p "$work/rsync"
  printf 'uid = 0\ngid = 0\n[copy]\npath = %s\nread only = no\n' "$work/rsync" >"$work/rsyncd.conf"
  for node in 1 2; do
    nsenter --net="/run/netns/n$node" rsync --daemon --no-detach --config "$work/rsyncd.conf" --log-file /dev/null </dev/null &
    helpers+=($!)
  done
}

# measure_rsync [OPTION...]: prints the milliseconds until the copy is durable
measure_rsync() {
  local from began
  from=$(node_of) began=$(now_ms)
  # 24: a file vanished, as files of a running database do.
  on "$from" rsync -aH --numeric-ids "$@" "$work/n$from/volumes/$volume/" "rsync://192.0.2.$((3 - from))/copy/db/" || [ $? = 24 ]
  sync -f "$work/rsync"
  echo $(($(now_ms) - began))
  rm -rf "$work/rsync/db"
  sync -f "$work/rsync"
}

measure_rsyncs() {
  rsync_ms=$(measure_rsync)
  rsync_zstd_ms=$(measure_rsync --compress --compress-choice zstd --compress-level -1)
}

measure_move() {
  local from since began line
  from=$(node_of) since=$(sql 'select localtimestamp') began=$(now_ms) first_pass_ms='' verified_ms=''
  size=$(du -sm "$work/n$from/volumes/$volume" 2>/dev/null | cut -f1 || true)
  while read -r line; do
    case $line in
      *'copying the last'* | *committed* | *moved*) : "${first_pass_ms:=$(($(now_ms) - began))}" "${verified_ms:=$(($(now_ms) - began))}" ;;
      *verif*) : "${first_pass_ms:=$(($(now_ms) - began))}" ;;
      error*) echo "$line" >&2; return 1 ;;
    esac
  done < <("$shoal" volume move data-db-0 "n$((3 - from))" 2>&1)
  eventually '^t$' sql "select max(mtime) > pg_postmaster_start_time()::timestamp + '1 s' from pgbench_history"
  stop_ms=$(sql "select round(1000 * extract(epoch from max(gap))) from
    (select mtime - lag(mtime) over (order by mtime) as gap from pgbench_history where mtime > '$since') as gaps")
  # Each transaction adds the same amount to an account and to the history.
  prints '^t$' sql 'select (select sum(abalance) from pgbench_accounts) = (select sum(delta) from pgbench_history)'
}

create_lan
start_nodes '1 2' postgresql >/dev/null
start_rsync
start_database
row='%5s %7s %9s %14s %14s %19s %8s\n'
# shellcheck disable=SC2059
printf "$row" round MiB 'rsync ms' 'rsync zstd ms' 'first pass ms' 'until the stop ms' 'stop ms'
for round in $(seq "$rounds"); do
  if ((round % 2)); then measure_rsyncs; measure_move; else measure_move; measure_rsyncs; fi
  # shellcheck disable=SC2059
  printf "$row" "$round" "$size" "$rsync_ms" "$rsync_zstd_ms" "$first_pass_ms" "$verified_ms" "$stop_ms"
done
grep -h 'copied the last changes' "$work"/*.log || true

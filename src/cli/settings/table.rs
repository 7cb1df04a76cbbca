//! The table of settings: one row each, from which parsing, the environment's names and the reference are derived.

mod api;
mod audit;
mod auth_webhooks;
mod backup_schedule;
mod cni;
mod cri;
mod dashboard;
mod deleted_logs;
mod devices;
mod failure_policy;
mod history;
mod images;
mod manifests;
mod network;
mod oidc;
mod pod_security;
mod proxy;
mod registration;
mod runtime_handlers;
mod static_pods;
mod tracing;
mod undo;
mod upgrade;

use std::time::Duration;

use super::LogFormat;
use super::parse;
use super::row::{Setting, many, one};
use shoal_actors::settings::RuntimeKind;
pub use shoal_client::spelling::nearest;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

/// Every setting, in the order of the reference.
pub fn all() -> impl Iterator<Item = &'static Setting> {
    let control = SETTINGS.iter().take_while(|setting| setting.key != "control.slow_disk");
    let rest = SETTINGS.iter().skip(control.clone().count());
    control
        .chain(failure_policy::SETTINGS)
        .chain(rest)
        .chain(deleted_logs::SETTINGS)
        .chain(devices::SETTINGS)
        .chain(super::registries::SETTINGS)
        .chain(backup_schedule::SETTINGS)
        .chain(api::SETTINGS)
        .chain(oidc::SETTINGS)
        .chain(pod_security::SETTINGS)
        .chain(auth_webhooks::SETTINGS)
        .chain(audit::SETTINGS)
        .chain(tracing::SETTINGS)
        .chain(network::SETTINGS)
        .chain(proxy::SETTINGS)
        .chain(registration::SETTINGS)
        .chain(runtime_handlers::SETTINGS)
        .chain(cri::SETTINGS)
        .chain(cni::SETTINGS)
        .chain(manifests::SETTINGS)
        .chain(static_pods::SETTINGS)
        .chain(history::SETTINGS)
        .chain(undo::SETTINGS)
        .chain(images::SETTINGS)
        .chain(upgrade::SETTINGS)
        .chain(dashboard::SETTINGS)
}

const SETTINGS: &[Setting] = &[
    one(
        "data",
        "directory",
        "Directory for all state that survives a restart: keys, the store, images and the volumes of pods.",
        |s, v| parse::path(v).map(|path| s.node.data = path),
    ),
    one(
        "run",
        "directory",
        "Directory for state that lasts until a reboot: container records, pinned namespaces and sockets. A tmpfs is mounted there if it is not on one. Empty: `/run/shoal` for the default data directory, otherwise `run` in the data directory.",
        |s, v| {
            s.node.run = v.into();
            Ok(())
        },
    ),
    one(
        "listen",
        "address:port",
        "Address and port of the API (TCP) and of traffic between nodes (UDP). All connections use TLS.",
        |s, v| parse::listen(v).map(|listen| s.node.listen = listen),
    ),
    one("name", "DNS label", "Name of the node. Empty: the host name.", |s, v| {
        parse::node_name(v).map(|name| s.node.name = name)
    }),
    many(
        "address",
        "IP addresses",
        "Address at which other nodes reach this node; for dual stack, one of each IP family. Empty: the listen address, or the source address of the default route.",
        |s, v| parse::addresses(v).map(|addresses| s.addresses = addresses),
    ),
    one(
        "runtime",
        "auto, containerd, cri, embedded or hollow",
        "Container runtime. `auto` selects containerd if its socket responds at the first start, otherwise the embedded runtime, and keeps that choice until `shoal down`. `cri` uses the runtime at `cri.socket`. `hollow` simulates containers.",
        |s, v| {
            parse::choice(
                v,
                &[
                    ("auto", RuntimeKind::Auto),
                    ("containerd", RuntimeKind::Containerd),
                    ("cri", RuntimeKind::Cri),
                    ("embedded", RuntimeKind::Embedded),
                    ("hollow", RuntimeKind::Hollow),
                ],
            )
            .map(|kind| s.node.runtime = kind)
        },
    ),
    one("containerd_socket", "path", "Socket of the containerd daemon.", |s, v| {
        parse::path(v).map(|path| s.node.containerd_socket = path)
    }),
    one("cluster_domain", "DNS name", "DNS domain of the cluster.", |s, v| {
        parse::dns_name(v).map(|name| s.node.cluster_domain = name)
    }).fixed(),
    one(
        "log.filter",
        "filter",
        "Log level (`error`, `warn`, `info`, `debug` or `trace`), optionally with levels for modules, such as `info,shoal::store=debug`. `SHOAL_LOG` is an alias of the variable.",
        |s, v| super::log_filter::parse(v).map(|filter| s.log.filter = filter),
    ),
    one(
        "log.format",
        "auto, text or json",
        "Format of the log on standard error. `auto`: colored text on a terminal, otherwise plain text.",
        |s, v| {
            parse::choice(v, &[("auto", LogFormat::Auto), ("text", LogFormat::Text), ("json", LogFormat::Json)])
                .map(|format| s.log.format = format)
        },
    ),
    many(
        "join",
        "list of host:port",
        "Existing nodes to join through; one that responds is enough. A node that has joined remembers the other nodes.",
        |s, v| parse::each(v, parse::host_port).map(|seeds| s.node.mesh.join = seeds),
    ),
    one(
        "token_file",
        "path",
        "File with the join token from `shoal token create`. Only its owner may have read access. `--token` and `SHOAL_TOKEN` take precedence.",
        |s, v| {
            s.token_file = (!v.is_empty()).then(|| v.into());
            Ok(())
        },
    ),
    one(
        "zone",
        "label value",
        "Failure domain of the node, such as a rack or a building. It becomes the label `topology.kubernetes.io/zone`, and voters are spread over zones.",
        |s, v| parse::label_value(v).map(|zone| s.node.mesh.zone = zone),
    ),
    many(
        "mesh.advertise",
        "list of address:port",
        "Addresses at which other nodes connect to this node, in order of preference; at most four. Empty: `address` with the port of `listen`.",
        |s, v| parse::advertised(v).map(|addresses| s.node.mesh.advertise = addresses),
    ),
    one(
        "mesh.certificate_lifetime",
        "duration",
        "Validity of node certificates, 1m to 365d. A running node renews its certificate long before it expires.",
        |s, v| parse::lifetime(v).map(|lifetime| s.node.mesh.certificate_lifetime = lifetime),
    ),
    one(
        "mesh.peers",
        "number",
        "Maximum number of nodes that each node probes and gossips with, 8 to 64.",
        |s, v| parse::number(v, 8..=64).map(|peers| s.node.mesh.peers = peers),
    ).on_restart(),
    one(
        "mesh.patience",
        "number",
        "Multiplier for the gossip probe interval and for the timeouts after which a node is relayed, suspected and considered dead, 1 to 60. Raise it for machines that stall.",
        |s, v| parse::number(v, 1..=60).map(|factor| s.node.mesh.patience = factor),
    ),
    one(
        "control.voters_max",
        "1, 3 or 5",
        "Maximum number of Raft voters. A cluster has one voter up to two nodes, three from three nodes, and five from seven nodes.",
        |s, v| parse::choice(v, &[("1", 1), ("3", 3), ("5", 5)]).map(|most| s.node.control.voters_max = most),
    ).live(),
    one(
        "control.standbys",
        "number",
        "Number of standbys, 1 to 8. A standby holds a full replica and replaces a lost voter. All other nodes are workers.",
        |s, v| parse::number(v, 1..=8).map(|most| s.node.control.standbys = most),
    ).live(),
    one(
        "control.eligible",
        "true or false",
        "If false, the node joins with the label `shoal.dev/control=false` as a worker that never receives the store. After the join, only the label counts.",
        |s, v| parse::truth(v).map(|eligible| s.node.control.eligible = eligible),
    ),
    one(
        "control.replace_after",
        "duration",
        "How long a voter may be absent before a standby replaces it, 1s to 24h. If set explicitly, also how long a standby may be absent before a worker replaces it; otherwise that takes 10m.",
        |s, v| {
            parse::within(v, SECOND, DAY)
                .map(|wait| (s.node.control.replace_after, s.node.control.replace_standby_after) = (wait, wait))
        },
    ).live(),
    one(
        "control.declare_after",
        "duration",
        "Time within which a failed node is declared dead, 1s to 1h. The leader decides after half of it without a sign of life. A higher value delays declarations at once; a lower value, and the fencing deadlines of a node, apply after a restart.",
        |s, v| parse::within(v, SECOND, HOUR).map(|wait| s.node.control.declare_after = wait),
    ).on_restart(),
    one(
        "control.slow_disk",
        "duration",
        "The leader transfers leadership if its p99 fsync latency exceeds this value, 10ms to 1m.",
        |s, v| {
            parse::within(v, Duration::from_millis(10), Duration::from_mins(1))
                .map(|bound| s.node.control.slow_disk = bound)
        },
    ),
    one("store.history", "duration", "How long old revisions remain available for reads and watches.", |s, v| {
        parse::duration(v).map(|history| s.node.store.history = history)
    }),
    one(
        "store.snapshot_bytes",
        "size",
        "Size of the Raft log at which it is compacted into the table. At twice this size, and at least 64Mi, writes wait for the compaction.",
        |s, v| parse::size(v).map(|bytes| s.node.store.snapshot_bytes = bytes),
    ),
    one(
        "store.cache",
        "size",
        "Memory for caching ConfigMaps, Secrets and custom resources. Objects that do not fit are read from disk.",
        |s, v| parse::size(v).map(|bytes| s.node.store.cache = bytes),
    ),
    one(
        "store.key_file",
        "file",
        "File with the keys that encrypt Secrets on this node's disk, relative to the data directory; preferably on another device. It is created with the store. If it is missing later, the node refuses to start.",
        |s, v| parse::path(v).map(|file| s.node.store.key_file = file),
    ),
    one("store.key_lifetime", "duration", "Interval at which a running node rotates the key in `store.key_file`, 1m to 365d.", |s, v| {
        parse::lifetime(v).map(|lifetime| s.node.store.key_lifetime = lifetime)
    }),
    one("events.keep", "duration", "How long an Event is retained after its last update, 1m to 365d.", |s, v| {
        parse::lifetime(v).map(|keep| s.node.store.events_keep = keep)
    }).on_restart(),
    one(
        "events.max_bytes",
        "size",
        "Maximum size of all Events on a replica, at least 1Mi. The largest namespace loses its oldest first.",
        |s, v| {
            s.node.store.events_max_bytes = parse::size(v)?;
            if s.node.store.events_max_bytes < 1 << 20 { Err("at least 1Mi".into()) } else { Ok(()) }
        },
    ).on_restart(),
    one(
        "api.max_in_flight",
        "number",
        "Maximum number of concurrent API requests, not counting watches and other streams. One user gets at most half. Further requests get status 429.",
        |s, v| parse::number(v, 1..=1_000_000).map(|bound| s.node.api.max_in_flight = bound),
    ),
    one(
        "api.protobuf_cache",
        "size",
        "Memory for caching objects in protobuf for lists and watches. It is used only if clients request protobuf.",
        |s, v| parse::size(v).map(|bytes| s.node.api.protobuf_cache = usize::try_from(bytes).unwrap_or(usize::MAX)),
    ),
    one("agent.max_pods", "number", "Maximum number of pods on the node.", |s, v| {
        parse::number(v, 1..=10_000).map(|pods| s.node.agent.max_pods = pods)
    }),
    one(
        "agent.swap_behavior",
        "NoSwap or LimitedSwap",
        "`LimitedSwap` lets Burstable pods use the node's swap. It needs cgroup v2.",
        |s, v| parse::choice(v, &[("NoSwap", false), ("LimitedSwap", true)]).map(|is| s.node.agent.limited_swap = is),
    ),
    one(
        "agent.kubelet_port",
        "number",
        "HTTPS port of the kubelet's read-only pages, such as `/metrics/cadvisor`, on the address of `listen`. 0 disables it.",
        |s, v| parse::number(v, 0..=65_535).map(|port| s.node.agent.kubelet_port = port),
    ),
    one("agent.parallel_pulls", "number", "Maximum number of concurrent image downloads.", |s, v| {
        parse::number(v, 1..=100).map(|pulls| s.node.agent.parallel_pulls = pulls)
    }),
    one(
        "agent.seccomp_default",
        "true or false",
        "If true, containers without a seccomp profile get `RuntimeDefault`. If false, they run unconfined, as in Kubernetes.",
        |s, v| parse::truth(v).map(|default| s.node.agent.seccomp_default = default),
    ),
    many(
        "agent.allowed_sysctls",
        "list of names",
        "Sysctls that pods may set in addition to the safe ones of Kubernetes; `kernel.msg*` matches a prefix. A pod that sets another sysctl fails with `SysctlForbidden`.",
        |s, v| keep(&mut s.node.agent.allowed_sysctls, v),
    ),
    one(
        "agent.shutdown_grace",
        "duration",
        "Total time for terminating pods when the machine shuts down, up to 10m; the lowest priority goes first. 0s: pods are not terminated, and run again after the next start.",
        |s, v| parse::within(v, Duration::ZERO, Duration::from_mins(10)).map(|time| s.node.agent.shutdown_grace = time),
    ),
    one(
        "agent.least_free_disk",
        "number",
        "Minimum free space and inodes on the disk of the data directory, in percent, 0 to 50. Below it the node removes unused images, evicts pods and reports `DiskPressure`. 0: disabled.",
        |s, v| parse::number(v, 0..=50).map(|percent| s.node.agent.reserves.least_free_disk = percent),
    ),
    one(
        "agent.least_free_memory",
        "size",
        "Minimum free memory, which is not allocatable to pods. Below it the node evicts pods and reports `MemoryPressure`. 0: disabled.",
        |s, v| parse::size(v).map(|bytes| s.node.agent.reserves.least_free_memory = bytes),
    ),
    one(
        "agent.reserved_memory",
        "size",
        "Memory reserved for the system and the node process. Pods cannot use it.",
        |s, v| parse::size(v).map(|bytes| s.node.agent.reserves.memory_bytes = bytes),
    ),
    one(
        "agent.reserved_cpu",
        "millicores",
        "CPU reserved for the system and the node process, in millicores, 0 to 1000000. It is not allocatable to pods.",
        |s, v| parse::number(v, 0..=1_000_000).map(|millis| s.node.agent.reserves.cpu_millis = millis),
    ),
    many(
        "registries.insecure",
        "list of `host` or `host:port`",
        "Registries that use plain HTTP, or TLS without verification. Loopback addresses may always use plain HTTP.",
        |s, v| {
            s.node.registries.insecure = v.to_vec();
            Ok(())
        },
    ),
];

fn keep(list: &mut Vec<String>, items: &[String]) -> Result<(), String> {
    list.clone_from(&items.to_vec());
    Ok(())
}

/// The row of a key.
pub fn find(key: &str) -> Option<&'static Setting> {
    all().find(|setting| setting.key == key)
}

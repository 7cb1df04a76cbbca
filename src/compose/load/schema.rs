//! The keys of the Compose specification, and the notations that each accepts.

use serde_json::json;

use self::KeyShape::{
    Bytes, Choice, Command, Context, Environment, FileMode, Hosts, Kept, Labels, List, Map, Names, Path, Record,
    Scalar, ScalarOr, Short, Text,
};
use super::short;
use super::units::{self, Parsed};

pub(super) enum KeyShape {
    Text,
    /// One of these space-separated words.
    Choice(&'static str),
    Scalar(fn(&str) -> Parsed),
    Bytes,
    FileMode,
    /// A path on the client.
    Path,
    /// A path on the client, or a URL.
    Context,
    /// A list of words, or a command line.
    Command,
    /// A mapping, or a list of `KEY=VALUE`. A missing value is empty.
    Labels(&'static KeyShape),
    /// Like `Labels`, but a missing value comes from the environment.
    Environment,
    /// Host names with addresses, as a mapping or a list.
    Hosts,
    /// A single scalar stands for a list of one item.
    List(&'static KeyShape),
    Map(&'static KeyShape),
    /// A mapping, or a list of its keys.
    Names(&'static KeyShape),
    /// Groups of space-separated keys. Keys that start with `x-` are always allowed.
    Record(&'static [(&'static str, KeyShape)]),
    /// The function expands a scalar to the long syntax.
    Short(fn(&str) -> Parsed, &'static KeyShape),
    /// The first shape for a scalar, and the second for a collection.
    ScalarOr(&'static KeyShape, &'static KeyShape),
    /// Zero or false differs from an absent value, so the model keeps it.
    Kept(&'static KeyShape),
}

pub(super) static PROJECT: KeyShape = Record(&[
    ("name version", Text),
    ("include", List(&Short(|path| Ok(json!({"path": path})), &INCLUDE))),
    ("services", Kept(&Map(&SERVICE))),
    ("networks", Map(&NETWORK)),
    ("volumes", Map(&VOLUME)),
    ("secrets", Map(&SECRET)),
    ("configs", Map(&CONFIG)),
    ("models", Map(&Record(&[("name model", Text), ("context_size", INTEGER), ("runtime_flags", TEXTS)]))),
]);

const BOOLEAN: KeyShape = Scalar(units::boolean);
const INTEGER: KeyShape = Scalar(units::integer);
const COUNT: KeyShape = Scalar(units::count);
const NUMBER: KeyShape = Scalar(units::number);
const DURATION: KeyShape = Scalar(units::duration);
const TEXTS: KeyShape = List(&Text);
const LABELS: KeyShape = Labels(&Text);

const SERVICE: KeyShape = Record(&[
    ("image container_name hostname domainname user working_dir platform restart runtime stop_signal", Text),
    ("cgroup_parent cpuset ipc isolation mac_address network_mode pid userns_mode uts", Text),
    ("pull_policy pull_refresh_after", Text),
    ("cgroup", Choice("host private")),
    ("oom_kill_disable privileged read_only stdin_open tty use_api_socket", BOOLEAN),
    ("attach init", Kept(&BOOLEAN)),
    ("cpu_count cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares oom_score_adj pids_limit", INTEGER),
    ("scale", Kept(&COUNT)),
    ("cpus cpu_percent", NUMBER),
    ("mem_limit mem_reservation mem_swappiness memswap_limit shm_size", Bytes),
    ("stop_grace_period", Kept(&DURATION)),
    ("cap_add cap_drop device_cgroup_rules dns dns_opt dns_search expose external_links group_add", TEXTS),
    ("links profiles security_opt tmpfs volumes_from", TEXTS),
    ("annotations labels storage_opt sysctls", LABELS),
    ("command entrypoint", Command),
    ("environment", Environment),
    ("env_file", List(&Short(|path| Ok(json!({"path": path})), &ENV_FILE))),
    ("label_file", List(&Path)),
    ("extra_hosts", Hosts),
    ("extends", Short(|name| Ok(json!({"service": name})), &Record(&[("service", Text), ("file", Context)]))),
    ("build", Short(|context| Ok(json!({"context": context})), &BUILD)),
    ("depends_on", Names(&DEPENDENCY)),
    ("networks", Names(&ATTACHMENT)),
    ("models", Names(&Record(&[("endpoint_var model_var", Text)]))),
    ("ports", List(&Short(short::ports, &PORT))),
    ("volumes", List(&Short(short::mount, &MOUNT))),
    ("devices", List(&Short(short::device, &Record(&[("source target permissions", Text)])))),
    ("gpus", List(&Short(|count| Ok(json!({"count": count})), &DEVICE_REQUEST))),
    ("configs secrets", FILE_REFERENCES),
    ("healthcheck", HEALTHCHECK),
    ("deploy", DEPLOY),
    ("ulimits", ULIMITS),
    ("logging", Record(&[("driver", Text), ("options", LABELS)])),
    ("pre_start post_start pre_stop", List(&HOOK)),
    ("develop", Record(&[("watch", List(&WATCH))])),
    ("blkio_config", BLOCK_IO),
    ("credential_spec", Record(&[("config file registry", Text)])),
    ("provider", Record(&[("type", Text), ("options", Map(&TEXTS))])),
]);

const BUILD: KeyShape = Record(&[
    ("context", Context),
    ("additional_contexts", Labels(&Context)),
    ("dockerfile dockerfile_inline isolation network provenance sbom target", Text),
    ("cache_from cache_to entitlements no_cache_filter platforms tags", TEXTS),
    ("no_cache privileged pull", BOOLEAN),
    ("args", Environment),
    ("labels", LABELS),
    ("ssh", Labels(&Path)),
    ("shm_size", Bytes),
    ("extra_hosts", Hosts),
    ("secrets", FILE_REFERENCES),
    ("ulimits", ULIMITS),
]);

const DEPENDENCY: KeyShape = Record(&[
    ("condition", Choice("service_started service_healthy service_completed_successfully")),
    ("restart", BOOLEAN),
    ("required", Kept(&BOOLEAN)),
]);

const ATTACHMENT: KeyShape = Record(&[
    ("aliases link_local_ips", TEXTS),
    ("interface_name ipv4_address ipv6_address mac_address", Text),
    ("priority gw_priority", INTEGER),
    ("driver_opts", LABELS),
]);

const PORT: KeyShape = Record(&[
    ("name mode published protocol app_protocol", Text),
    ("host_ip", Scalar(units::address)),
    ("target", Scalar(units::port)),
]);

const MOUNT: KeyShape = Record(&[
    ("type", Choice("bind volume tmpfs image cluster npipe")),
    ("source target consistency", Text),
    ("read_only", BOOLEAN),
    ("bind", Record(&[("propagation recursive selinux", Text), ("create_host_path", Kept(&BOOLEAN))])),
    ("volume", Record(&[("labels", LABELS), ("nocopy", BOOLEAN), ("subpath", Text)])),
    ("tmpfs", Record(&[("size", Bytes), ("mode", COUNT)])),
    ("image", Record(&[("subpath", Text)])),
]);

const HEALTHCHECK: KeyShape = Record(&[
    ("test", Short(|line| Ok(json!(["CMD-SHELL", line])), &TEXTS)),
    ("interval timeout start_period start_interval", Kept(&DURATION)),
    ("retries", Kept(&COUNT)),
    ("disable", BOOLEAN),
]);

const DEPLOY: KeyShape = Record(&[
    ("mode endpoint_mode", Text),
    ("replicas", Kept(&COUNT)),
    ("labels", LABELS),
    ("update_config rollback_config", UPDATE),
    ("resources", Record(&[("limits reservations", RESOURCES)])),
    ("restart_policy", RESTART_POLICY),
    ("placement", PLACEMENT),
]);

const UPDATE: KeyShape = Record(&[
    ("parallelism", Kept(&COUNT)),
    ("delay monitor", DURATION),
    ("failure_action", Text),
    ("max_failure_ratio", NUMBER),
    ("order", Choice("start-first stop-first")),
]);

const RESOURCES: KeyShape = Record(&[
    ("cpus", NUMBER),
    ("memory", Bytes),
    ("pids", INTEGER),
    ("devices", List(&DEVICE_REQUEST)),
    ("generic_resources", List(&Record(&[("discrete_resource_spec", Record(&[("kind", Text), ("value", INTEGER)]))]))),
]);

const DEVICE_REQUEST: KeyShape = Record(&[
    ("capabilities device_ids", TEXTS),
    ("count", Scalar(units::device_count)),
    ("driver", Text),
    ("options", LABELS),
]);

const HOOK: KeyShape = Record(&[
    ("command", Command),
    ("image user working_dir", Text),
    ("privileged per_replica", BOOLEAN),
    ("environment", Environment),
]);

const WATCH: KeyShape = Record(&[
    ("path", Path),
    ("action target", Text),
    ("ignore include", TEXTS),
    ("exec", HOOK),
    ("initial_sync", BOOLEAN),
]);

const BLOCK_IO: KeyShape = Record(&[
    ("weight", COUNT),
    ("weight_device", List(&Record(&[("path", Text), ("weight", COUNT)]))),
    ("device_read_bps device_read_iops device_write_bps device_write_iops", List(&DEVICE_RATE)),
]);

const NETWORK: KeyShape = Record(&[
    ("name driver", Text),
    ("driver_opts labels", LABELS),
    ("external", EXTERNAL),
    ("attachable internal", BOOLEAN),
    ("enable_ipv4 enable_ipv6", Kept(&BOOLEAN)),
    ("ipam", Record(&[("driver", Text), ("options", LABELS), ("config", List(&ADDRESS_POOL))])),
]);

const SECRET: KeyShape = Record(&[
    ("name environment driver template_driver", Text),
    ("file", Path),
    ("driver_opts labels", LABELS),
    ("external", EXTERNAL),
]);

const CONFIG: KeyShape = Record(&[
    ("name environment content template_driver", Text),
    ("file", Path),
    ("labels", LABELS),
    ("external", EXTERNAL),
]);

const FILE_REFERENCES: KeyShape = List(&Short(|name| Ok(json!({"source": name})), &FILE_REFERENCE));
const FILE_REFERENCE: KeyShape = Record(&[("source target uid gid", Text), ("mode", FileMode)]);
const RESTART_POLICY: KeyShape =
    Record(&[("condition", Text), ("delay window", Kept(&DURATION)), ("max_attempts", Kept(&COUNT))]);
const PLACEMENT: KeyShape = Record(&[
    ("constraints", TEXTS),
    ("preferences", List(&Record(&[("spread", Text)]))),
    ("max_replicas_per_node", COUNT),
]);
const VOLUME: KeyShape = Record(&[("name driver", Text), ("driver_opts labels", LABELS), ("external", EXTERNAL)]);
const EXTERNAL: KeyShape = ScalarOr(&BOOLEAN, &Record(&[("name", Text)]));
const ULIMITS: KeyShape = Map(&ScalarOr(&INTEGER, &Record(&[("soft hard", INTEGER)])));
const ADDRESS_POOL: KeyShape = Record(&[("subnet ip_range gateway", Text), ("aux_addresses", LABELS)]);
const DEVICE_RATE: KeyShape = Record(&[("path", Text), ("rate", Bytes)]);
const ENV_FILE: KeyShape = Record(&[("path", Path), ("format", Choice("raw")), ("required", BOOLEAN)]);
const INCLUDE: KeyShape = Record(&[("path", List(&Context)), ("env_file", List(&Path)), ("project_directory", Path)]);

//! The checks of the `baseline` level.

use std::collections::BTreeSet;

use serde_json::Value;

use super::message::{FailedCheck, Offenders, assignment, counted, named, quoted, uses};
use super::workload::CheckedPod;
use shoal_kube::json::{at, is_true, list, number, text};
use shoal_model::CollectTree as _;

const APP_ARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";
const SECCOMP_POD_ANNOTATION: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_CONTAINER_ANNOTATION: &str = "container.seccomp.security.alpha.kubernetes.io/";
const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
/// Each with the first minor version that allows it.
const SAFE_SYSCTLS: [(&str, u64); 14] = [
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_wmem", 32),
    ("net.ipv4.tcp_slow_start_after_idle", 37),
    ("net.ipv4.tcp_notsent_lowat", 37),
];
/// Each with the first minor version that allows it.
const SELINUX_TYPES: [(&str, u64); 5] =
    [("", 0), ("container_t", 0), ("container_init_t", 0), ("container_kvm_t", 0), ("container_engine_t", 31)];
const HANDLERS: [&str; 5] =
    ["/livenessProbe", "/readinessProbe", "/startupProbe", "/lifecycle/postStart", "/lifecycle/preStop"];

pub fn app_armor(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    let offenders = pod.unconfined("/securityContext/appArmorProfile");
    let is_allowed = |value: &str| matches!(value, "" | "runtime/default") || value.starts_with("localhost/");
    let annotations = pod.annotations.as_object().into_iter().flatten();
    let annotations: BTreeSet<String> = annotations
        .map(|(key, value)| (key, value.as_str().unwrap_or_default()))
        .filter(|(key, value)| key.starts_with(APP_ARMOR_ANNOTATION) && !is_allowed(value))
        .map(|(key, value)| assignment(key, value))
        .collect_tree();
    let mut subjects = Vec::new();
    subjects.extend((!offenders.is_empty()).then(|| offenders.subject()));
    subjects.extend((!annotations.is_empty()).then(|| counted("annotation", annotations.len())));
    let values: Vec<&str> = offenders.values.iter().copied().chain(annotations.iter().map(String::as_str)).collect();
    (!subjects.is_empty()).then(|| FailedCheck {
        reason: if values.len() == 1 { "forbidden AppArmor profile" } else { "forbidden AppArmor profiles" },
        detail: format!("{} must not set AppArmor profile type to {}", subjects.join(" and "), quoted(&values)),
    })
}

pub fn capabilities(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    added_capabilities(pod, &DEFAULT_CAPABILITIES, "non-default capabilities")
}

/// Fails with `reason` if a container adds a capability that is not `allowed`.
pub fn added_capabilities(pod: &CheckedPod<'_>, allowed: &[&str], reason: &'static str) -> Option<FailedCheck> {
    let offenders = pod.offending_values(|container| {
        let added = list(container, "/securityContext/capabilities/add").iter();
        added.map(|name| name.as_str().unwrap_or_default()).filter(|name| !allowed.iter().any(|one| one == name))
    });
    offenders
        .fail(reason, |all| format!("must not include {} in securityContext.capabilities.add", quoted(&all.values)))
}

pub fn host_namespaces(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    let shared = ["/hostNetwork", "/hostPID", "/hostIPC"].into_iter().filter(|pointer| is_true(pod.spec, pointer));
    let shared: Vec<String> = shared.map(|pointer| format!("{}=true", pointer.trim_start_matches('/'))).collect();
    (!shared.is_empty()).then(|| FailedCheck { reason: "host namespaces", detail: shared.join(", ") })
}

pub fn host_path_volumes(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    let volumes = list(pod.spec, "/volumes").iter().filter(|volume| !at(volume, "/hostPath").is_null());
    let names: Vec<&str> = volumes.map(|volume| text(volume, "/name")).collect();
    (!names.is_empty()).then(|| FailedCheck { reason: "hostPath volumes", detail: named("volume", &names) })
}

pub fn host_ports(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    fn used(ports: &Value) -> impl Iterator<Item = i64> {
        ports.as_array().into_iter().flatten().map(|port| number(port, "/hostPort")).filter(|port| *port != 0)
    }
    pod.offending_containers("/ports", |ports| used(ports).next().is_some()).fail("hostPort", |all| {
        // Kubernetes sorts the ports as text.
        let ports = pod.containers.iter().flat_map(|container| used(at(container, "/ports")));
        let ports: BTreeSet<String> = ports.map(|port| port.to_string()).collect_tree();
        let noun = counted("hostPort", ports.len());
        format!("{} {noun} {}", uses(all.containers.len()), Vec::from_iter(ports).join(", "))
    })
}

pub fn probe_hosts(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    const REASON: &str = "probe or lifecycle host";
    if !pod.version.is_at_least(34) {
        return None;
    }
    let mut offenders = pod.offending_values(|container| {
        let handlers = HANDLERS.into_iter().map(move |pointer| at(container, pointer));
        let hosts = handlers.flat_map(|handler| [text(handler, "/httpGet/host"), text(handler, "/tcpSocket/host")]);
        hosts.filter(|host| !host.is_empty())
    });
    offenders.containers.sort_unstable();
    offenders.containers.dedup();
    offenders.fail(REASON, |all| format!("{} {}", uses(all.containers.len()), named(REASON, &all.values)))
}

pub fn privileged(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    pod.offending_containers("/securityContext/privileged", |value| value.as_bool() == Some(true))
        .fail("privileged", |_| "must not set securityContext.privileged=true".to_owned())
}

pub fn proc_mount(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    if pod.is_exempt_by_user_namespace() { None } else { default_proc_mount(pod) }
}

/// Like [`proc_mount`], without the exemption for user namespaces.
pub fn default_proc_mount(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    pod.offending_values(|container| {
        at(container, "/securityContext/procMount").as_str().filter(|kind| *kind != "Default")
    })
    .fail("procMount", |all| format!("must not set securityContext.procMount to {}", quoted(&all.values)))
}

pub fn selinux(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    const OPTIONS: &str = "/securityContext/seLinuxOptions";
    let is_allowed = |kind: &str| is_listed(&SELINUX_TYPES, kind, pod);
    let sets = |options: &Value, pointer: &str| !text(options, pointer).is_empty();
    let is_forbidden =
        |options: &Value| !is_allowed(text(options, "/type")) || sets(options, "/user") || sets(options, "/role");
    pod.offenders(OPTIONS, is_forbidden).fail("seLinuxOptions", |_| {
        let all: Vec<&Value> = pod.containers.iter().chain([&pod.spec]).map(|holder| at(holder, OPTIONS)).collect();
        let types: BTreeSet<&str> =
            all.iter().map(|one| text(one, "/type")).filter(|kind| !is_allowed(kind)).collect_tree();
        let mut parts = Vec::new();
        parts.extend((!types.is_empty()).then(|| named("type", &types)));
        for (pointer, message) in [("/user", "user may not be set"), ("/role", "role may not be set")] {
            parts.extend(all.iter().any(|options| sets(options, pointer)).then(|| message.to_owned()));
        }
        format!("set forbidden securityContext.seLinuxOptions: {}", parts.join("; "))
    })
}

pub fn seccomp(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    if !pod.version.is_at_least(19) {
        return seccomp_annotations(pod);
    }
    pod.unconfined("/securityContext/seccompProfile").fail("seccompProfile", |all: &Offenders<'_>| {
        format!("must not set securityContext.seccompProfile.type to {}", quoted(&all.values))
    })
}

fn seccomp_annotations(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    let is_allowed =
        |value: &str| matches!(value, "runtime/default" | "docker/default") || value.starts_with("localhost/");
    let keys = pod.containers.iter().map(|one| format!("{SECCOMP_CONTAINER_ANNOTATION}{}", text(one, "/name")));
    let forbidden = keys.chain([SECCOMP_POD_ANNOTATION.to_owned()]).filter_map(|key| {
        let value = pod.annotations.get(&key)?.as_str().unwrap_or_default();
        (!is_allowed(value)).then(|| assignment(&key, value))
    });
    let forbidden = Vec::from_iter(forbidden.collect_tree::<BTreeSet<String>>());
    (!forbidden.is_empty()).then(|| FailedCheck {
        reason: "seccompProfile",
        detail: format!("forbidden {} {}", counted("annotation", forbidden.len()), forbidden.join(", ")),
    })
}

pub fn sysctls(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    let names = list(pod.spec, "/securityContext/sysctls").iter().map(|sysctl| text(sysctl, "/name"));
    let forbidden: Vec<&str> = names.filter(|name| !is_listed(&SAFE_SYSCTLS, name, pod)).collect();
    (!forbidden.is_empty()).then(|| FailedCheck { reason: "forbidden sysctls", detail: forbidden.join(", ") })
}

pub fn windows_host_process(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    pod.offenders("/securityContext/windowsOptions/hostProcess", |value| value.as_bool() == Some(true))
        .fail("hostProcess", |_| "must not set securityContext.windowsOptions.hostProcess=true".to_owned())
}

fn is_listed(allowed: &[(&str, u64)], value: &str, pod: &CheckedPod<'_>) -> bool {
    allowed.iter().any(|(name, since)| *name == value && pod.version.is_at_least(*since))
}

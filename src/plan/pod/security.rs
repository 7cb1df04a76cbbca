//! Users and privileges of a container: its own security context over the pod's.

use std::collections::BTreeSet;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod};

use super::containers;
use shoal_model::CollectTree as _;
pub use shoal_node::pod::{BlockDevice, DEFAULT_APPARMOR, Security};

/// Before a container's name: the annotation that named its profile before there was a field.
const APPARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";
/// Before a container's name: the annotation that replaces the `USER` of its image.
const USER_ANNOTATION: &str = "user.shoal.dev/";
/// The annotation that lists the volumes to fill from the image.
const COPY_UP_ANNOTATION: &str = "shoal.dev/copy-from-image";

/// The rules of one container. `seccomp_default` is for containers that say nothing about seccomp.
pub fn of(pod: &Pod, container: &Container, seccomp_default: bool) -> Security {
    let outer = pod.spec.as_ref().and_then(|spec| spec.security_context.clone()).unwrap_or_default();
    let own = container.security_context.clone().unwrap_or_default();
    let id = |value: i64| u32::try_from(value).ok();
    let capabilities = own.capabilities.unwrap_or_default();
    let groups = outer.fs_group.into_iter().chain(outer.supplemental_groups.unwrap_or_default());
    let sysctls = outer.sysctls.unwrap_or_default();
    let privileged = own.privileged == Some(true);
    let profile = own.seccomp_profile.or(outer.seccomp_profile);
    let seccomp = profile.map_or(seccomp_default, |profile| profile.type_ == "RuntimeDefault");
    Security {
        run_as_user: own.run_as_user.or(outer.run_as_user).and_then(id),
        run_as_group: own.run_as_group.or(outer.run_as_group).and_then(id),
        image_user: pod_annotation(pod, &format!("{USER_ANNOTATION}{}", container.name)).map(str::to_owned),
        copy_up: copy_up_paths(pod, container),
        run_as_non_root: own.run_as_non_root.or(outer.run_as_non_root) == Some(true),
        supplemental_groups: groups.filter_map(id).collect(),
        strict_groups: outer.supplemental_groups_policy.as_deref() == Some("Strict"),
        privileged,
        read_only_root: own.read_only_root_filesystem == Some(true),
        unmasked_proc: own.proc_mount.as_deref() == Some("Unmasked"),
        no_new_privileges: own.allow_privilege_escalation == Some(false),
        add_capabilities: capabilities.add.unwrap_or_default(),
        drop_capabilities: capabilities.drop.unwrap_or_default(),
        seccomp: seccomp && !privileged,
        seccomp_profile: None,
        apparmor_profile: None,
        selinux: super::selinux::of_container(pod, container),
        block_devices: Vec::new(),
        sysctls: sysctls.into_iter().map(|one| (one.name, one.value)).collect_tree(),
    }
}

/// The node writes as root, so host paths are never filled.
fn copy_up_paths(pod: &Pod, container: &Container) -> Vec<PathBuf> {
    let Some(listed) = pod_annotation(pod, COPY_UP_ANNOTATION) else { return Vec::new() };
    let listed: BTreeSet<&str> = listed.split(',').map(str::trim).collect_tree();
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let volumes = volumes.filter(|volume| volume.persistent_volume_claim.is_some() || volume.empty_dir.is_some());
    let names: BTreeSet<&str> =
        volumes.map(|volume| volume.name.as_str()).filter(|name| listed.contains(name)).collect_tree();
    let mounts = container.volume_mounts.iter().flatten().filter(|mount| names.contains(mount.name.as_str()));
    mounts.map(|mount| PathBuf::from(&mount.mount_path)).collect()
}

fn pod_annotation<'a>(pod: &'a Pod, key: &str) -> Option<&'a str> {
    pod.metadata.annotations.as_ref()?.get(key).map(String::as_str).filter(|value| !value.is_empty())
}

/// The profile of the node's own that holds a container, by its path below the node's directory of them (`Localhost`).
pub fn node_profile(pod: &Pod, container: &Container) -> Option<String> {
    let own = container.security_context.as_ref();
    if own.is_some_and(|own| own.privileged == Some(true)) {
        return None;
    }
    let outer = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let profile = own.and_then(|own| own.seccomp_profile.as_ref());
    let profile = profile.or_else(|| outer.and_then(|outer| outer.seccomp_profile.as_ref()))?;
    (profile.type_ == "Localhost").then(|| profile.localhost_profile.clone().unwrap_or_default())
}

/// Kernel parameters that are a pod's own and hurt nobody else (Kubernetes' list).
const SAFE_SYSCTLS: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_notsent_lowat",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// The first kernel parameter that the pod sets and the node does not allow; `allowed` are names, or begin so and end with `*`.
fn forbidden_sysctl(pod: &Pod, allowed: &[String]) -> Option<String> {
    let context = pod.spec.as_ref()?.security_context.as_ref()?;
    let names = context.sysctls.iter().flatten().map(|one| one.name.replace('/', "."));
    let is_allowed = |name: &str| {
        let fits = |rule: &String| rule.strip_suffix('*').map_or(rule == name, |start| name.starts_with(start));
        SAFE_SYSCTLS.contains(&name) || allowed.iter().any(fits)
    };
    names.into_iter().find(|name| !is_allowed(name))
}

/// Why a node does not run the pod at all: reason and message. No pod runs with less isolation than it asks for.
pub fn refusal(
    pod: &Pod,
    allowed_sysctls: &[String],
    has_apparmor: bool,
    has_user_namespaces: bool,
) -> Option<(&'static str, String)> {
    if let Some(name) = forbidden_sysctl(pod, allowed_sysctls) {
        return Some(("SysctlForbidden", format!("forbidden sysctl: {name:?} not allowlisted")));
    }
    if pod.spec.as_ref()?.host_users == Some(false) && !has_user_namespaces {
        let message = "can't set `spec.hostUsers: false`, the runtime does not support user namespaces";
        return Some(("UserNamespacesUnsupported", message.to_owned()));
    }
    let mut asked = containers::slots(pod).filter_map(|slot| asked_apparmor(pod, slot.container));
    let unenforced = !has_apparmor && asked.any(|profile| profile != AppArmor::Unconfined);
    unenforced.then(|| ("AppArmor", "Cannot enforce AppArmor: AppArmor is not enabled on the host".to_owned()))
}

/// The profile that confines a container on a node that has AppArmor.
pub fn apparmor_profile<'a>(pod: &'a Pod, container: &'a Container) -> Option<&'a str> {
    let privileged = container.security_context.as_ref().is_some_and(|own| own.privileged == Some(true));
    match asked_apparmor(pod, container) {
        Some(AppArmor::Localhost(name)) => Some(name),
        Some(AppArmor::Unconfined) => None,
        Some(AppArmor::RuntimeDefault) | None => (!privileged).then_some(DEFAULT_APPARMOR),
    }
}

#[derive(PartialEq, Eq)]
enum AppArmor<'a> {
    Unconfined,
    RuntimeDefault,
    Localhost(&'a str),
}

/// The container's field comes first, then its annotation, then the pod's field.
fn asked_apparmor<'a>(pod: &'a Pod, container: &'a Container) -> Option<AppArmor<'a>> {
    let of_field = |profile: &'a AppArmorProfile| match profile.type_.as_str() {
        "Unconfined" => AppArmor::Unconfined,
        "Localhost" => AppArmor::Localhost(profile.localhost_profile.as_deref().unwrap_or_default()),
        _ => AppArmor::RuntimeDefault,
    };
    let annotated = || match pod
        .metadata
        .annotations
        .as_ref()?
        .get(&format!("{APPARMOR_ANNOTATION}{}", container.name))?
        .as_str()
    {
        "unconfined" => Some(AppArmor::Unconfined),
        "runtime/default" => Some(AppArmor::RuntimeDefault),
        other => other.strip_prefix("localhost/").map(AppArmor::Localhost),
    };
    let outer = || pod.spec.as_ref()?.security_context.as_ref()?.app_armor_profile.as_ref().map(of_field);
    let own = container.security_context.as_ref().and_then(|own| own.app_armor_profile.as_ref());
    own.map(of_field).or_else(annotated).or_else(outer)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_containers_seccomp_profile_comes_before_the_pods_and_that_before_the_nodes() {
        let profile = |name: &str| json!({ "seccompProfile": { "type": name } });
        let check = |pod: Value, container: Value, default: bool, expect: bool| {
            let spec = json!({ "securityContext": pod, "containers": [{ "name": "a", "securityContext": container }] });
            let pod: Pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
            let rules = of(&pod, &pod.spec.as_ref().unwrap().containers[0], default);
            assert_eq!(rules.seccomp, expect, "{spec} {default}");
        };
        check(json!({}), json!({}), true, true);
        check(json!({}), json!({}), false, false);
        check(profile("RuntimeDefault"), json!({}), false, true);
        check(profile("Unconfined"), json!({}), true, false);
        check(profile("Unconfined"), profile("RuntimeDefault"), false, true);
        check(profile("RuntimeDefault"), profile("Unconfined"), true, false);
        check(json!({}), profile("Localhost"), true, false);
        check(profile("RuntimeDefault"), json!({ "privileged": true }), true, false);
    }

    #[test]
    fn a_profile_of_the_node_is_the_containers_own_before_the_pods() {
        let profile = |name: &str| json!({ "seccompProfile": { "type": "Localhost", "localhostProfile": name } });
        let check = |pod: Value, container: Value, expect: Option<&str>| {
            let spec = json!({ "securityContext": pod, "containers": [{ "name": "a", "securityContext": container }] });
            let pod: Pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
            assert_eq!(node_profile(&pod, &pod.spec.as_ref().unwrap().containers[0]).as_deref(), expect, "{spec}");
        };
        check(profile("pod.json"), json!({}), Some("pod.json"));
        check(profile("pod.json"), profile("own.json"), Some("own.json"));
        check(profile("pod.json"), json!({ "seccompProfile": { "type": "RuntimeDefault" } }), None);
        check(profile("pod.json"), json!({ "privileged": true }), None);
        check(json!({}), json!({}), None);
    }

    #[test]
    fn kernel_parameters_are_safe_or_allowed() {
        let first = |names: &[&str], allowed: &[&str]| {
            let sysctls: Vec<_> = names.iter().map(|name| json!({ "name": name, "value": "1" })).collect();
            let spec = json!({ "securityContext": { "sysctls": sysctls }, "containers": [] });
            let pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
            forbidden_sysctl(&pod, &allowed.iter().map(|rule| (*rule).to_owned()).collect::<Vec<_>>())
        };
        assert_eq!(first(&["net.ipv4.tcp_syncookies", "net/ipv4/tcp_rmem"], &[]), None);
        assert_eq!(first(&["net.ipv4.tcp_syncookies", "kernel.msgmax"], &[]).as_deref(), Some("kernel.msgmax"));
        assert_eq!(first(&["kernel.msgmax", "net.core.somaxconn"], &["kernel.msg*", "net.core.somaxconn"]), None);
        assert_eq!(first(&["net.core.somaxconn2"], &["net.core.somaxconn"]).as_deref(), Some("net.core.somaxconn2"));
    }

    #[test]
    fn annotations_name_the_user_and_the_volumes_to_fill() {
        let mounts = ["data", "host", "other"].map(|name| json!({ "name": name, "mountPath": format!("/{name}") }));
        let pod = json!({
            "metadata": { "annotations": { "user.shoal.dev/a": "web:data", COPY_UP_ANNOTATION: "host, data" } },
            "spec": {
                "containers": [{ "name": "a", "volumeMounts": mounts }, { "name": "b" }],
                "volumes": [
                    { "name": "data", "persistentVolumeClaim": { "claimName": "data" } },
                    { "name": "host", "hostPath": { "path": "/srv" } },
                    { "name": "other", "emptyDir": {} },
                ],
            },
        });
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let security = |index: usize| of(&pod, &pod.spec.as_ref().unwrap().containers[index], false);
        assert_eq!(security(0).image_user.as_deref(), Some("web:data"));
        assert_eq!(security(0).copy_up, [PathBuf::from("/data")]);
        assert_eq!(security(1).image_user, None);
    }

    #[test]
    fn an_apparmor_profile_is_applied_or_the_pod_is_refused() {
        let kind = |name: &str| json!({ "appArmorProfile": { "type": name, "localhostProfile": "field" } });
        let check = |outer: Value, annotation: &str, own: Value, profile: Option<&str>, needed: bool| {
            let metadata = json!({ "annotations": { format!("{APPARMOR_ANNOTATION}a"): annotation } });
            let spec = json!({ "securityContext": outer, "containers": [{ "name": "a", "securityContext": own }] });
            let pod: Pod = serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap();
            assert_eq!(apparmor_profile(&pod, &pod.spec.as_ref().unwrap().containers[0]), profile, "{spec}");
            assert_eq!(
                (refusal(&pod, &[], false, true).is_some(), refusal(&pod, &[], true, true)),
                (needed, None),
                "{spec}"
            );
        };
        check(json!({}), "", json!({}), Some(DEFAULT_APPARMOR), false);
        check(json!({}), "", json!({ "privileged": true }), None, false);
        check(kind("RuntimeDefault"), "", json!({}), Some(DEFAULT_APPARMOR), true);
        check(kind("RuntimeDefault"), "", kind("Unconfined"), None, false);
        check(kind("Unconfined"), "localhost/old", json!({}), Some("old"), true);
        check(json!({}), "unconfined", kind("Localhost"), Some("field"), true);
    }
}

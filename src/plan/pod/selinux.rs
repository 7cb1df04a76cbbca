//! SELinux labels of containers and volumes. The rules follow the kubelet (`pkg/volume/util/selinux.go`) and containerd.

use std::path::{Component, Path};

use k8s_openapi::api::core::v1::{Container, Pod, SELinuxOptions, Volume};

use crate::storage::node_volume::{HOST_PATH, NFS, NodeVolume, STATIC_LOCAL};
pub use shoal_node::selinux::{ContainerContexts, SYSTEM_DIRECTORIES, SYSTEM_TREES, SeLinuxOptions};

/// How a volume gets a label that its pod may access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relabel {
    /// It keeps its labels.
    Never,
    /// It gets the pod's level.
    Private,
    /// Other pods may use it at the same time, so it gets a level only if the pod names one.
    Shared,
}

/// The pod's own options.
pub fn of_pod(pod: &Pod) -> Option<SeLinuxOptions> {
    pod.spec.as_ref()?.security_context.as_ref()?.se_linux_options.as_ref().map(read_options)
}

/// A container's options. They replace the pod's as a whole.
pub fn of_container(pod: &Pod, container: &Container) -> Option<SeLinuxOptions> {
    let own = container.security_context.as_ref().and_then(|context| context.se_linux_options.as_ref());
    own.map(read_options).or_else(|| of_pod(pod))
}

/// Whether the pod or one of its containers has options.
pub fn is_requested(pod: &Pod) -> bool {
    let mut options = containers(pod).filter_map(|container| of_container(pod, container));
    options.any(|options| options != SeLinuxOptions::default())
}

/// Decides how a volume is relabelled. `source` is the volume behind a claim, or behind an `nfs` or `csi` volume.
pub fn relabel(volume: &Volume, source: Option<&NodeVolume>) -> Relabel {
    let Some(source) = source else {
        let is_pods_own = volume.empty_dir.is_some()
            || volume.config_map.is_some()
            || volume.secret.is_some()
            || volume.downward_api.is_some()
            || volume.projected.is_some();
        return if is_pods_own { Relabel::Private } else { Relabel::Never };
    };
    match source.driver.as_str() {
        HOST_PATH | NFS => Relabel::Never,
        STATIC_LOCAL if is_system_path(Path::new(source.attribute("path"))) => Relabel::Never,
        _ if source.is_for_one_pod() || volume.persistent_volume_claim.is_none() => Relabel::Private,
        _ => Relabel::Shared,
    }
}

/// The label for the mount option `context=` of the pod's volume `name`, whose CSIDriver has `seLinuxMount: true`.
/// `None` if the volume is relabelled instead: the pod opts out, or leaves the level to the node.
pub fn mount_context(pod: &Pod, name: &str, contexts: &ContainerContexts) -> Result<Option<String>, String> {
    let context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    if context.and_then(|context| context.se_linux_change_policy.as_deref()) == Some("Recursive") {
        return Ok(None);
    }
    let mut labels = Vec::new();
    for container in containers(pod).filter(|one| one.volume_mounts.iter().flatten().any(|mount| mount.name == name)) {
        let options = of_container(pod, container).unwrap_or_default();
        options.check()?;
        labels.push(if options.level.is_empty() { String::new() } else { contexts.file_label(&options, "") });
    }
    labels.sort();
    labels.dedup();
    if labels.len() > 1 {
        return Err(format!("multiple SELinux labels found: {}", labels.join(",")));
    }
    Ok(labels.pop().filter(|label| !label.is_empty()))
}

/// The label with which a pod uses a volume that may be mounted already. `mounted` is the label of that mount, and
/// `is_user` is true if the pod itself has it. A mount never changes its label.
pub fn join_mount(wanted: Option<&str>, mounted: Option<&str>, is_user: bool) -> Result<Option<String>, String> {
    // A mount without a label is relabelled instead. The kubelet would make the pod wait.
    match mounted {
        Some(label) if !is_user && wanted != mounted => Err(format!(
            "conflicting SELinux labels of the volume: it is mounted with {label:?}, and the pod needs {:?}",
            wanted.unwrap_or_default()
        )),
        _ => Ok(mounted.map(str::to_owned)),
    }
}

fn read_options(options: &SELinuxOptions) -> SeLinuxOptions {
    let part = |part: &Option<String>| part.clone().unwrap_or_default();
    SeLinuxOptions {
        user: part(&options.user),
        role: part(&options.role),
        kind: part(&options.type_),
        level: part(&options.level),
    }
}

fn is_system_path(path: &Path) -> bool {
    path.components().any(|part| part == Component::ParentDir)
        || SYSTEM_DIRECTORIES.iter().any(|directory| path == Path::new(directory))
        || SYSTEM_TREES.iter().any(|tree| path.starts_with(tree))
}

fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn contexts() -> ContainerContexts {
        let text = "process = \"system_u:system_r:container_t:s0\"\nro_file=\"a:b:c:s0\"\n\
                    file = \"system_u:object_r:container_file_t:s0\"\n";
        ContainerContexts::parse(text).unwrap()
    }

    fn pod(outer: Value, inner: [Value; 2]) -> Pod {
        let containers = inner.map(|options| {
            let mounts = json!([{ "name": "v", "mountPath": "/v" }]);
            json!({ "name": "c", "securityContext": { "seLinuxOptions": options }, "volumeMounts": mounts })
        });
        serde_json::from_value(json!({ "spec": { "securityContext": outer, "containers": containers } })).unwrap()
    }

    #[test]
    fn selinux_options_of_a_container_replace_those_of_the_pod() {
        let outer = json!({ "seLinuxOptions": { "user": "user_u", "level": "s0:c1,c2" } });
        let pod = pod(outer, [Value::Null, json!({ "type": "spc_t" })]);
        let labels = |container| {
            let options = of_container(&pod, container).unwrap();
            [contexts().process_label(&options, "s0:c8,c9"), contexts().file_label(&options, "s0:c8,c9")]
        };
        let expected = [
            ["user_u:system_r:container_t:s0:c1,c2", "user_u:object_r:container_file_t:s0:c1,c2"],
            ["system_u:system_r:spc_t:s0:c8,c9", "system_u:object_r:container_file_t:s0:c8,c9"],
        ];
        assert_eq!(containers(&pod).map(labels).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn selinux_mount_context_needs_one_explicit_level() {
        let level = |level: &str| json!({ "level": level });
        let context = |outer: Value, inner: [Value; 2]| mount_context(&pod(outer, inner), "v", &contexts());
        let unset = || [Value::Null, Value::Null];
        let label = "system_u:object_r:container_file_t:s0:c1,c2".to_owned();
        assert_eq!(context(json!({ "seLinuxOptions": level("s0:c1,c2") }), unset()), Ok(Some(label)));
        assert_eq!(context(json!({}), unset()), Ok(None));
        let opted_out = json!({ "seLinuxOptions": level("s0:c1,c2"), "seLinuxChangePolicy": "Recursive" });
        assert_eq!(context(opted_out, unset()), Ok(None));
        assert!(context(json!({}), [level("s0:c1"), level("s0:c2")]).unwrap_err().starts_with("multiple SELinux"));
        let quoted = json!({ "seLinuxOptions": level("s0\",suid") });
        assert!(context(quoted, unset()).unwrap_err().starts_with("seLinuxOptions.level"));
    }

    #[test]
    fn selinux_label_of_a_mounted_volume_does_not_change() {
        assert_eq!(join_mount(Some("a"), Some("a"), false), Ok(Some("a".to_owned())));
        assert_eq!(join_mount(Some("a"), None, false), Ok(None));
        assert_eq!(join_mount(None, Some("a"), true), Ok(Some("a".to_owned())));
        assert!(join_mount(Some("b"), Some("a"), false).is_err() && join_mount(None, Some("a"), false).is_err());
    }

    #[test]
    fn selinux_relabelling_spares_the_hosts_files() {
        let volume = |source: &str| -> Volume {
            let fields = json!({ "path": "/data", "claimName": "c" });
            serde_json::from_value(json!({ "name": "v", source: fields })).unwrap()
        };
        for (source, expected) in
            [("emptyDir", Relabel::Private), ("hostPath", Relabel::Never), ("image", Relabel::Never)]
        {
            assert_eq!(relabel(&volume(source), None), expected, "{source}");
        }
        for (driver, path, mode, expected) in [
            (HOST_PATH, "/data", "ReadWriteOnce", Relabel::Never),
            (NFS, "/data", "ReadWriteOnce", Relabel::Never),
            (STATIC_LOCAL, "/var/lib/", "ReadWriteOnce", Relabel::Never),
            (STATIC_LOCAL, "/etc/ssh", "ReadWriteOnce", Relabel::Never),
            (STATIC_LOCAL, "/mnt/disk", "ReadWriteOnce", Relabel::Shared),
            ("csi.example", "", "ReadWriteOncePod", Relabel::Private),
        ] {
            let source = NodeVolume { access_modes: vec![mode.into()], ..NodeVolume::default() };
            let source = source.with(driver, &[("path", path)]);
            assert_eq!(relabel(&volume("persistentVolumeClaim"), Some(&source)), expected, "{driver} {path}");
        }
    }
}

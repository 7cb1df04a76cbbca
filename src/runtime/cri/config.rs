//! Translates the specs of a pod and its containers into CRI's configurations, as a kubelet would fill them in.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use nix::sys::stat::{major, minor};
use shoal_node::image::IMAGE_LABEL;

use super::labels::{self, OwnerLabel};
use super::messages::containers::{
    CdiDeviceName, ContainerConfig, ContainerMetadata, CriDevice, CriMount, EnvironmentEntry,
};
use super::messages::images::ImageSpec;
use super::messages::linux::{
    self, CapabilityChanges, HugepageLimit, IdMapping, Int64Value, LinuxContainerConfig, LinuxContainerResources,
    LinuxContainerSecurityContext, LinuxPodSandboxConfig, LinuxSandboxSecurityContext, NamespaceOption, SeLinuxOption,
    SecurityProfile, UserNamespaceOption,
};
use super::messages::sandboxes::{PodSandboxConfig, PodSandboxMetadata};
use super::records::CriPodRecord;
use crate::container::{Mount, MountPropagation, Resources, Security, Stdin};
use crate::images::reference::normalize;
use crate::oci::resources::{memory_and_swap, quota_of, shares_of, unified};
use crate::oci::{self, HostFacts, defaults};
use crate::{ContainerSpec, Error, Image, PodRuntimeSpec, cgroup, userns};
use shoal_model::CollectTree as _;
use shoal_node::selinux::SeLinuxOptions;

/// The CFS period that [`quota_of`] assumes.
const PERIOD_US: i64 = 100_000;

/// What a container's configuration depends on besides its spec.
pub struct ContainerInputs<'a> {
    pub owner: &'a OwnerLabel,
    pub host: &'a HostFacts,
    pub image: &'a Image,
    /// The file of its seccomp profile; `None` if it is unconfined.
    pub seccomp_file: Option<&'a Path>,
    /// The runtime's ID of the container whose PID namespace it joins.
    pub pid_target: Option<&'a str>,
    /// Relative to the sandbox's log directory.
    pub log_path: &'a Path,
}

/// It has no DNS settings and no port mappings, because the node mounts `resolv.conf` and forwards host ports itself.
pub fn sandbox(record: &CriPodRecord, attempt: u32, owner: &OwnerLabel) -> PodSandboxConfig {
    let spec = &record.spec;
    let mut labels = owner.labels(Some(&spec.pod_uid));
    for (key, value) in [("name", &spec.name), ("namespace", &spec.namespace), ("uid", &spec.pod_uid)] {
        labels.insert(format!("io.kubernetes.pod.{key}"), value.clone());
    }
    let security = LinuxSandboxSecurityContext {
        namespace_options: Some(namespaces(spec, None)),
        selinux_options: spec.selinux.as_ref().map(selinux),
        privileged: spec.security.privileged,
        seccomp: Some(SecurityProfile { profile_type: linux::RUNTIME_DEFAULT, localhost_ref: String::new() }),
    };
    PodSandboxConfig {
        metadata: Some(PodSandboxMetadata {
            name: spec.name.clone(),
            uid: spec.pod_uid.clone(),
            namespace: spec.namespace.clone(),
            attempt,
        }),
        // A pod on the host's network has the host's UTS namespace.
        hostname: spec.network_namespace.as_ref().map_or_default(|_| spec.hostname.clone()),
        log_directory: String::new(),
        labels,
        linux: Some(LinuxPodSandboxConfig {
            cgroup_parent: text(&record.cgroup),
            security_context: Some(security),
            sysctls: sysctls(spec),
            resources: Some(limits(&spec.resources, false)),
        }),
    }
}

/// Reads the type of the mounts' sources if the container has block volumes.
pub fn container(spec: &ContainerSpec, inputs: &ContainerInputs<'_>) -> Result<ContainerConfig, Error> {
    let mut labels = spec.labels.clone();
    labels.extend(inputs.owner.labels(Some(&spec.id.pod_uid)));
    labels.insert(labels::IMAGE_ID.to_owned(), inputs.image.id.clone());
    let host_devices = spec.devices.host_devices.iter().map(|device| CriDevice {
        container_path: text(&device.container_path),
        host_path: text(&device.host_path),
        permissions: device.permissions.clone(),
    });
    let mut devices: Vec<_> = host_devices.collect();
    let mut mounts = Vec::new();
    for wanted in &spec.mounts {
        match block_volume(wanted, &spec.security) {
            Some(device) => devices.push(device),
            None => mounts.push(mount(wanted, &spec.sandbox)),
        }
    }
    Ok(ContainerConfig {
        metadata: Some(ContainerMetadata { name: spec.id.container.clone(), attempt: spec.id.attempt }),
        image: Some(named_image(&inputs.image.id, spec.labels.get(IMAGE_LABEL).map_or("", String::as_str))),
        command: spec.command.clone(),
        args: spec.args.clone(),
        working_dir: spec.working_dir.clone(),
        envs: spec.env.iter().cloned().map(|(key, value)| EnvironmentEntry { key, value }).collect(),
        mounts,
        devices,
        labels,
        annotations: spec.devices.annotations.clone(),
        log_path: text(inputs.log_path),
        stdin: spec.stdin != Stdin::Empty,
        stdin_once: spec.stdin == Stdin::Once,
        tty: spec.tty,
        linux: Some(LinuxContainerConfig {
            resources: Some(resources(spec, inputs.host)),
            security_context: Some(security_context(spec, inputs)?),
        }),
        cdi_devices: spec.devices.cdi_names.iter().cloned().map(|name| CdiDeviceName { name }).collect(),
    })
}

/// The CPU and memory values. With `limits_swap`, a memory limit also limits swap.
pub fn limits(resources: &Resources, limits_swap: bool) -> LinuxContainerResources {
    let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let memory = signed(resources.memory_limit_bytes);
    LinuxContainerResources {
        cpu_period: PERIOD_US,
        cpu_quota: signed(quota_of(resources)),
        cpu_shares: signed(shares_of(resources)),
        memory_limit_in_bytes: memory,
        memory_swap_limit_in_bytes: if limits_swap && memory > 0 { memory_and_swap(resources) } else { 0 },
        ..LinuxContainerResources::default()
    }
}

/// CRI-O takes an image ID only without its algorithm; containerd takes both forms.
pub fn image_by_id(id: &str) -> ImageSpec {
    ImageSpec::new(id.trim_start_matches("sha256:").to_owned())
}

fn resources(spec: &ContainerSpec, host: &HostFacts) -> LinuxContainerResources {
    let huge_pages = spec.huge_pages.iter().filter(|(page_bytes, _)| host.huge_page_sizes.contains(page_bytes));
    let huge_pages = huge_pages
        .map(|(page_bytes, limit)| HugepageLimit { page_size: cgroup::hugetlb::size_name(*page_bytes), limit: *limit });
    LinuxContainerResources {
        oom_score_adj: spec.resources.oom_score_adj.into(),
        hugepage_limits: huge_pages.collect(),
        unified: unified(&spec.resources, host).into_iter().collect_tree(),
        ..limits(&spec.resources, host.cgroup_v2)
    }
}

fn security_context(
    spec: &ContainerSpec,
    inputs: &ContainerInputs<'_>,
) -> Result<LinuxContainerSecurityContext, Error> {
    let security = &spec.security;
    let (uid, run_as_username) = user(spec, inputs.image)?;
    let number = |id: u32| Int64Value { value: id.into() };
    let is_masked = !security.privileged && !security.unmasked_proc;
    let paths = |paths: &[&str]| paths.iter().filter(|_| is_masked).map(|path| (*path).to_owned()).collect();
    let names = |names: &[String]| {
        names.iter().map(|name| name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned()).collect()
    };
    Ok(LinuxContainerSecurityContext {
        capabilities: Some(CapabilityChanges {
            add_capabilities: names(&security.add_capabilities),
            drop_capabilities: names(&security.drop_capabilities),
        }),
        privileged: security.privileged,
        namespace_options: Some(namespaces(&spec.sandbox, inputs.pid_target)),
        selinux_options: security.selinux.as_ref().map(selinux),
        run_as_user: uid.map(number),
        run_as_username,
        readonly_rootfs: security.read_only_root,
        supplemental_groups: security.supplemental_groups.iter().copied().map(i64::from).collect(),
        no_new_privs: security.no_new_privileges,
        run_as_group: security.run_as_group.map(number),
        masked_paths: paths(&defaults::MASKED_PATHS),
        readonly_paths: paths(&defaults::READ_ONLY_PATHS),
        seccomp: Some(profile(inputs.seccomp_file.map(text))),
        apparmor: Some(profile(security.apparmor_profile.clone())),
        supplemental_groups_policy: security.strict_groups.into(),
    })
}

/// The user's ID, or else its name. The node cannot read the image's `/etc/passwd`, so a name may be root.
fn user(spec: &ContainerSpec, image: &Image) -> Result<(Option<u32>, String), Error> {
    let name = spec.security.image_user.as_ref().unwrap_or(&image.user);
    if spec.security.image_user.is_some() && spec.security.run_as_user.is_none() && name.contains(':') {
        return Err(Error::Config(format!("a CRI runtime cannot look up the group of {name}; set runAsGroup")));
    }
    let of_image = if name.is_empty() { Some(0) } else { name.parse().ok() };
    match (spec.security.run_as_user.or(of_image), spec.security.run_as_non_root) {
        (Some(0), true) => Err(Error::Config(oci::runs_as_root(spec))),
        (None, true) => Err(Error::Config(format!(
            "container has runAsNonRoot and image has non-numeric user ({name}), cannot verify user is non-root"
        ))),
        (None, false) => Ok((None, name.clone())),
        (uid, _) => Ok((uid, String::new())),
    }
}

fn namespaces(spec: &PodRuntimeSpec, pid_target: Option<&str>) -> NamespaceOption {
    let own_or_node = |is_own: bool| if is_own { linux::POD } else { linux::NODE };
    let ids = id_mappings(spec);
    NamespaceOption {
        network: own_or_node(spec.network_namespace.is_some()),
        pid: match pid_target {
            _ if spec.host_pid => linux::NODE,
            _ if spec.share_processes => linux::POD,
            Some(_) => linux::TARGET,
            None => linux::CONTAINER,
        },
        ipc: own_or_node(spec.ipc_namespace.is_some()),
        target_id: pid_target.unwrap_or_default().to_owned(),
        userns_options: Some(UserNamespaceOption { mode: own_or_node(!ids.is_empty()), uids: ids.clone(), gids: ids }),
    }
}

fn id_mappings(spec: &PodRuntimeSpec) -> Vec<IdMapping> {
    let users = spec.user_namespace.iter();
    users.map(|users| IdMapping { host_id: users.first_id, container_id: 0, length: userns::IDS }).collect()
}

/// The defaults are those that [`crate::netns`] gives to the pods of the other runtimes.
fn sysctls(spec: &PodRuntimeSpec) -> BTreeMap<String, String> {
    let mut sysctls = BTreeMap::new();
    if spec.network_namespace.is_some() {
        sysctls.insert("net.ipv4.ip_unprivileged_port_start".to_owned(), "0".to_owned());
        if spec.user_namespace.is_none() {
            sysctls.insert("net.ipv4.ping_group_range".to_owned(), "0 2147483647".to_owned());
        }
    }
    sysctls.extend(spec.security.sysctls.iter().map(|(name, value)| (with_dots(name), value.clone())));
    sysctls
}

/// As in sysctl.d(5): if the first separator is a slash, slashes and dots change places.
fn with_dots(name: &str) -> String {
    if name.chars().find(|letter| matches!(letter, '.' | '/')) != Some('/') {
        return name.to_owned();
    }
    name.split('/').map(|part| part.replace('.', "/")).collect::<Vec<_>>().join(".")
}

fn mount(mount: &Mount, sandbox: &PodRuntimeSpec) -> CriMount {
    let ids = if mount.image.is_some() { Vec::new() } else { id_mappings(sandbox) };
    CriMount {
        container_path: text(&mount.destination),
        host_path: text(&mount.source),
        readonly: mount.read_only,
        selinux_relabel: mount.relabel,
        propagation: match mount.propagation {
            MountPropagation::Private => 0,
            MountPropagation::Slave => 1,
            MountPropagation::Shared => 2,
        },
        uid_mappings: ids.clone(),
        gid_mappings: ids,
        recursive_read_only: mount.read_only && mount.read_only_below,
        image: mount.image.as_ref().map(|image| named_image(&image.image_id, &image.reference)),
        image_sub_path: mount.image.as_ref().map_or_default(|image| text(&image.sub_path)),
    }
}

/// The other runtimes bind-mount a block volume and add a cgroup rule for it. CRI has one message for both.
fn block_volume(mount: &Mount, security: &Security) -> Option<CriDevice> {
    security.block_devices.first()?;
    let source = std::fs::metadata(&mount.source).ok().filter(|source| source.file_type().is_block_device())?;
    let numbers = (major(source.rdev()), minor(source.rdev()));
    let volume = security.block_devices.iter().find(|volume| (volume.major, volume.minor) == numbers)?;
    Some(CriDevice {
        container_path: text(&mount.destination),
        host_path: text(&mount.source),
        permissions: if volume.read_only { "r" } else { "rw" }.to_owned(),
    })
}

fn named_image(id: &str, reference: &str) -> ImageSpec {
    ImageSpec { user_specified_image: normalize(reference).unwrap_or_default(), ..image_by_id(id) }
}

fn profile(localhost_ref: Option<String>) -> SecurityProfile {
    let profile_type = if localhost_ref.is_some() { linux::LOCALHOST } else { linux::UNCONFINED };
    SecurityProfile { profile_type, localhost_ref: localhost_ref.unwrap_or_default() }
}

fn selinux(options: &SeLinuxOptions) -> SeLinuxOption {
    let SeLinuxOptions { user, role, kind, level } = options.clone();
    SeLinuxOption { user, role, kind, level }
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cri_sysctl_names_use_dots() {
        for (name, expected) in [
            ("kernel.shm_rmid_forced", "kernel.shm_rmid_forced"),
            ("net/ipv4/conf/eth0.100/rp_filter", "net.ipv4.conf.eth0/100.rp_filter"),
            ("net.ipv4.conf.eth0/100.rp_filter", "net.ipv4.conf.eth0/100.rp_filter"),
        ] {
            assert_eq!(with_dots(name), expected);
        }
    }

    #[test]
    fn cri_image_has_its_full_name_for_the_signature_policy() {
        assert_eq!(named_image("sha256:ab", "nginx:1").user_specified_image, "docker.io/library/nginx:1");
    }
}

//! Turns a container's spec and its image's configuration into an OCI runtime spec. Pure: what it must know of the
//! machine is in [`Host`], which `host.rs` reads. Both real runtimes use it. `defaults.rs` has the constants that every container gets,
//! `user.rs` finds users in an image, `resources.rs` speaks cgroup, `signal.rs` has what ends a container,
//! `volumes.rs` creates the volumes that an image declares.
//!
//! The spec is built from the types of `oci-spec`. Their `Default` values describe a sample container, with a hostname,
//! ambient capabilities and more, so each such field is set or cleared here. Stored specs are read as plain JSON, which
//! accepts the bundles of every release.

mod config;
pub mod defaults;
mod devices;
pub mod host;
pub mod resources;
pub mod signal;
pub mod user;
pub mod volumes;

use std::collections::BTreeSet;
use std::path::PathBuf;

use oci_spec::OciSpecError;
use oci_spec::runtime::{
    self as rt, Capabilities, Capability, Linux, LinuxCapabilities, LinuxDevice, LinuxDeviceType, LinuxNamespace,
    LinuxNamespaceType, PosixRlimitBuilder, PosixRlimitType, Process, Root, Spec,
};
use serde::de::value::StrDeserializer;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::container::{Mount, MountPropagation};
use super::{ContainerSpec, Error, PodRuntimeSpec, seccomp, userns};
pub use config::OciConfig;
use shoal_model::CollectTree as _;
pub use user::User;

/// The part of an image's configuration that running it needs (the `config` object of an OCI image configuration).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageConfig {
    /// `NAME=value`.
    pub env: Option<Vec<String>>,
    /// First words of the command line.
    pub entrypoint: Option<Vec<String>>,
    /// Further words, or all of them.
    pub cmd: Option<Vec<String>>,
    /// Where it starts.
    pub working_dir: Option<String>,
    /// `user`, `uid`, `user:group`, `uid:gid`.
    pub user: Option<String>,
    /// The signal that ends it politely.
    pub stop_signal: Option<String>,
    /// Paths that the image declares as volumes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
}

/// What the spec depends on beside the container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFacts {
    /// Capabilities that this process may give away (its bounding set), e.g. `CAP_CHOWN`.
    pub capabilities: BTreeSet<String>,
    /// `oom_score_adj` of this process; a lower one needs a capability that is not taken for granted.
    pub oom_score_adj: i32,
    /// Whether the unified cgroup hierarchy is the one in use.
    pub cgroup_v2: bool,
    /// Whether cgroup v2 has the memory controller, and so `memory.oom.group`.
    pub oom_group: bool,
    /// The huge page sizes in bytes that cgroups can limit; empty without the hugetlb controller.
    pub huge_page_sizes: BTreeSet<u64>,
    /// Files that a container's process may hold open: as it starts, and the most that it can ask for.
    pub open_files: Option<(u64, u64)>,
    /// Most processes and threads of one container; `None` where the machine cannot hold it to that.
    pub processes: Option<u64>,
    /// Device nodes that privileged containers get.
    pub devices: Vec<Device>,
}

/// A device node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    /// Below `/dev`.
    pub path: String,
    /// `c` or `b`.
    pub kind: char,
    /// Major number.
    pub major: u64,
    /// Minor number.
    pub minor: u64,
    /// Permission bits.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
}

/// Builds the spec. `cgroup` is the absolute path below the hierarchies' roots; `user` was found in the image.
pub fn spec(
    container: &ContainerSpec,
    image: &ImageConfig,
    user: &User,
    rootfs: &str,
    cgroup: &str,
    host: &HostFacts,
) -> Result<OciConfig, Error> {
    let capabilities = capabilities(container, host);
    let mut process = process(container, image, user, host)?;
    process.set_capabilities(Some(capability_sets(&capabilities)));
    let mut linux = linux(container, cgroup, host);
    let mut localhost_seccomp = None;
    if let Some(text) = &container.security.seccomp_profile {
        let (profile, source) = seccomp::node_profile(text).map_err(Error::Config)?;
        linux.set_seccomp(Some(profile));
        localhost_seccomp = Some(source);
    } else if container.security.seccomp {
        linux.set_seccomp(Some(seccomp::default_profile(&capabilities).map_err(build_failure)?));
    }
    let mut root = Root::default();
    root.set_path(rootfs.into()).set_readonly(Some(container.security.read_only_root));
    let signal = image.stop_signal.iter().filter(|signal| !signal.is_empty());
    let mut spec = Spec::default();
    spec.set_version("1.0.2".to_owned())
        .set_hostname(None)
        .set_annotations(Some(signal.map(|signal| (signal::ANNOTATION.to_owned(), signal.clone())).collect()))
        .set_process(Some(process))
        .set_root(Some(root))
        .set_mounts(Some(mounts(container)))
        .set_linux(Some(linux));
    devices::apply(&mut spec, &container.devices, user);
    Ok(OciConfig { spec, localhost_seccomp })
}

/// The process of a command in a container with this spec; `None` where that has no process.
pub fn process_of_exec(mut spec: Value, command: &[String], terminal: bool) -> Option<Value> {
    let mut process = std::mem::take(spec.get_mut("process")?.as_object_mut()?);
    process.insert("args".to_owned(), command.into());
    process.insert("terminal".to_owned(), terminal.into());
    if let Some(Value::Array(env)) = process.get_mut("env").filter(|_| terminal) {
        let is_term = |variable: &Value| variable.as_str().is_some_and(|text| text.starts_with("TERM="));
        if !env.iter().any(is_term) {
            env.push(defaults::TERM.into());
        }
    }
    Some(process.into())
}

/// The container's process. The caller sets its capabilities.
fn process(container: &ContainerSpec, image: &ImageConfig, user: &User, host: &HostFacts) -> Result<Process, Error> {
    let args = command_line(container, image)?;
    let env = environment(container, image);
    let cwd = working_dir(container, image);
    can_be_given(&args, &env, cwd)?;
    if container.security.run_as_non_root && user.uid == 0 {
        return Err(Error::Config(runs_as_root(container)));
    }
    has_ids(&container.sandbox, user)?;
    let open_files = host.open_files.map(|(soft, hard)| {
        PosixRlimitBuilder::default().typ(PosixRlimitType::RlimitNofile).soft(soft).hard(hard).build()
    });
    let open_files = open_files.transpose().map_err(build_failure)?;
    let mut process = Process::default();
    process
        .set_terminal(Some(container.tty))
        .set_args(Some(args))
        .set_env(Some(env))
        .set_cwd(cwd.into())
        .set_no_new_privileges(Some(container.security.no_new_privileges))
        .set_oom_score_adj(Some(container.resources.oom_score_adj).filter(|score| *score >= host.oom_score_adj))
        .set_rlimits(open_files.map(|limit| vec![limit]))
        .set_apparmor_profile(container.security.apparmor_profile.clone());
    process
        .user_mut()
        .set_uid(user.uid)
        .set_gid(user.gid)
        .set_additional_gids(Some(user.additional_gids.clone()))
        .set_umask(Some(defaults::UMASK));
    Ok(process)
}

/// `names` is a subset of the host's capabilities, all of which `oci-spec` knows.
fn capability_sets(names: &BTreeSet<String>) -> LinuxCapabilities {
    let parse = |name: &String| Capability::deserialize(StrDeserializer::<serde::de::value::Error>::new(name)).ok();
    let granted: Capabilities = names.iter().filter_map(parse).collect();
    let mut sets = LinuxCapabilities::default();
    sets.set_bounding(Some(granted.clone()))
        .set_effective(Some(granted.clone()))
        .set_permitted(Some(granted))
        // None: a program never has more than the bounding set.
        .set_inheritable(Some(Capabilities::new()))
        .set_ambient(None);
    sets
}

/// Refuses users and groups that the pod's user namespace does not have.
fn has_ids(sandbox: &PodRuntimeSpec, user: &User) -> Result<(), Error> {
    let highest = user.additional_gids.iter().copied().fold(user.uid.max(user.gid), u32::max);
    if sandbox.user_namespace.is_some() && highest >= userns::IDS {
        return Err(Error::Config(format!(
            "with `hostUsers: false`, user and group IDs must be below {}, not {highest}",
            userns::IDS
        )));
    }
    Ok(())
}

/// Why a container that must not run as root does not run, in the kubelet's words.
pub(crate) fn runs_as_root(container: &ContainerSpec) -> String {
    let why = match container.security.run_as_user {
        Some(_) => "container's runAsUser breaks non-root policy",
        None => "container has runAsNonRoot and image will run as root",
    };
    let PodRuntimeSpec { name, namespace, pod_uid, .. } = &container.sandbox;
    format!("{why} (pod: \"{name}_{namespace}({pod_uid})\", container: {})", container.id.container)
}

fn linux(container: &ContainerSpec, cgroup: &str, host: &HostFacts) -> Linux {
    let security = &container.security;
    let mut linux = Linux::default();
    linux
        .set_cgroups_path(Some(cgroup.into()))
        .set_namespaces(Some(namespaces(container, host)))
        .set_resources(Some(resources::resources(&container.resources, security, host)))
        .set_sysctl(Some(security.sysctls.clone().into_iter().collect()));
    if let Some(limits) = linux.resources_mut() {
        limits.set_hugepage_limits(resources::huge_pages(&container.huge_pages, host));
    }
    if security.privileged {
        linux.set_devices(Some(host.devices.iter().map(device).collect()));
        linux.set_masked_paths(None).set_readonly_paths(None);
    } else {
        let unmasked = security.unmasked_proc;
        let [masked, read_only] =
            [&defaults::MASKED_PATHS[..], &defaults::READ_ONLY_PATHS].map(|paths| if unmasked { &[] } else { paths });
        let groups: &[&str] = if host.cgroup_v2 { &[] } else { &defaults::CGROUP_V1_PATHS };
        linux.set_masked_paths(Some(masked.iter().copied().map(String::from).collect()));
        linux.set_readonly_paths(Some(read_only.iter().chain(groups).copied().map(String::from).collect()));
    }
    // A mount can only be shared or slave where what it is mounted on is not private.
    let widest = container.mounts.iter().map(|mount| mount.propagation).max_by_key(|p| *p as u8);
    linux.set_rootfs_propagation(match widest {
        Some(MountPropagation::Shared) => Some("rshared".to_owned()),
        Some(MountPropagation::Slave) => Some("rslave".to_owned()),
        _ => None,
    });
    linux
}

/// The rules of Kubernetes: `command` replaces the entrypoint and drops the image's cmd; `args` replaces the cmd.
fn command_line(container: &ContainerSpec, image: &ImageConfig) -> Result<Vec<String>, Error> {
    // `ENTRYPOINT [""]` clears the entrypoint of a base image.
    let entrypoint = image.entrypoint.clone().filter(|words| *words != [""]).unwrap_or_default();
    let cmd = image.cmd.clone().unwrap_or_default();
    let (first, rest) = match (container.command.is_empty(), container.args.is_empty()) {
        (true, true) => (entrypoint, cmd),
        (true, false) => (entrypoint, container.args.clone()),
        (false, _) => (container.command.clone(), container.args.clone()),
    };
    let line: Vec<_> = first.into_iter().chain(rest).collect();
    if line.is_empty() { Err(Error::Create("no command specified".to_owned())) } else { Ok(line) }
}

fn environment(container: &ContainerSpec, image: &ImageConfig) -> Vec<String> {
    let mut env: Vec<(String, String)> = vec![("PATH".to_owned(), defaults::PATH.to_owned())];
    if container.tty {
        env.extend(defaults::TERM.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    env.push(("HOSTNAME".to_owned(), container.sandbox.hostname.clone()));
    // A name without a value unsets a default.
    env.retain(|(name, _)| !image.env.iter().flatten().any(|entry| entry == name));
    let from_image = image.env.iter().flatten().filter_map(|entry| entry.split_once('='));
    let from_image = from_image.map(|(name, value)| (name.to_owned(), value.to_owned()));
    for (name, value) in from_image.chain(container.env.iter().cloned()) {
        match env.iter_mut().find(|(known, _)| *known == name) {
            Some(entry) => entry.1 = value,
            None => env.push((name, value)),
        }
    }
    env.into_iter().map(|(name, value)| format!("{name}={value}")).collect()
}

fn working_dir<'a>(container: &'a ContainerSpec, image: &'a ImageConfig) -> &'a str {
    [container.working_dir.as_str(), image.working_dir.as_deref().unwrap_or_default()]
        .into_iter()
        .find(|dir| !dir.is_empty())
        .unwrap_or("/")
}

/// Refuses what the kernel gives to no program, in words that say more than its own.
fn can_be_given(args: &[String], env: &[String], cwd: &str) -> Result<(), Error> {
    if args.iter().chain(env).any(|word| word.contains('\0')) || cwd.contains('\0') {
        return Err(Error::Create("the command, environment or working directory contains a NUL byte".to_owned()));
    }
    if env.iter().any(|variable| variable.starts_with('=')) {
        return Err(Error::Create("an environment variable has an empty name".to_owned()));
    }
    if !cwd.starts_with('/') {
        return Err(Error::Create(format!("the working directory {cwd:?} is not an absolute path")));
    }
    Ok(())
}

pub(crate) fn capabilities(container: &ContainerSpec, host: &HostFacts) -> BTreeSet<String> {
    let security = &container.security;
    let full = |name: &String| {
        let upper = name.to_ascii_uppercase();
        if upper.starts_with("CAP_") { upper } else { format!("CAP_{upper}") }
    };
    let add: BTreeSet<_> = security.add_capabilities.iter().map(full).collect_tree();
    let drop: BTreeSet<_> = security.drop_capabilities.iter().map(full).collect_tree();
    let all = |set: &BTreeSet<String>| set.contains("CAP_ALL");
    let mut set: BTreeSet<String> = if security.privileged || (all(&add) && !all(&drop)) {
        host.capabilities.clone()
    } else if all(&drop) {
        BTreeSet::new()
    } else {
        defaults::CAPABILITIES.iter().map(|name| (*name).to_owned()).collect_tree()
    };
    if !security.privileged {
        set.extend(add);
        set.retain(|name| !drop.contains(name));
    }
    set.retain(|name| host.capabilities.contains(name));
    set
}

fn namespaces(container: &ContainerSpec, host: &HostFacts) -> Vec<LinuxNamespace> {
    let namespace = |kind, path: Option<&PathBuf>| {
        let mut namespace = LinuxNamespace::default();
        namespace.set_typ(kind).set_path(path.cloned());
        namespace
    };
    let sandbox = &container.sandbox;
    let mut list = vec![namespace(LinuxNamespaceType::Mount, None)];
    if sandbox.process_namespace.is_some() || !sandbox.host_pid {
        list.push(namespace(LinuxNamespaceType::Pid, sandbox.process_namespace.as_ref()));
    }
    if host.cgroup_v2 && !container.security.privileged {
        list.push(namespace(LinuxNamespaceType::Cgroup, None));
    }
    let pinned = [
        (LinuxNamespaceType::Network, sandbox.network_namespace.as_ref()),
        (LinuxNamespaceType::Ipc, sandbox.ipc_namespace.as_ref()),
        (LinuxNamespaceType::Uts, sandbox.uts_namespace.as_ref()),
        (LinuxNamespaceType::User, sandbox.user_namespace.as_ref().map(|users| &users.path)),
    ];
    list.extend(pinned.into_iter().filter(|(_, path)| path.is_some()).map(|(kind, path)| namespace(kind, path)));
    list
}

fn mounts(container: &ContainerSpec) -> Vec<rt::Mount> {
    let given: BTreeSet<_> = container.mounts.iter().map(|mount| &mount.destination).collect_tree();
    let mut mounts = defaults::mounts(container.security.privileged);
    mounts.retain(|mount| !given.contains(mount.destination()));
    mounts.extend(container.mounts.iter().map(bind));
    mounts
}

fn bind(mount: &Mount) -> rt::Mount {
    let propagation = match mount.propagation {
        MountPropagation::Private => "rprivate",
        MountPropagation::Slave => "rslave",
        MountPropagation::Shared => "rshared",
    };
    let access = match (mount.read_only, mount.read_only_below) {
        (false, _) => "rw",
        (true, false) => "ro",
        (true, true) => "rro",
    };
    defaults::mount(&mount.destination, "bind", &mount.source, &["rbind", propagation, access])
}

fn device(device: &Device) -> LinuxDevice {
    let mut node = LinuxDevice::default();
    node.set_path(device.path.clone().into())
        .set_typ(if device.kind == 'b' { LinuxDeviceType::B } else { LinuxDeviceType::C })
        .set_major(device.major.cast_signed())
        .set_minor(device.minor.cast_signed())
        .set_file_mode(Some(device.mode))
        .set_uid(Some(device.uid))
        .set_gid(Some(device.gid));
    node
}

fn build_failure(error: OciSpecError) -> Error {
    Error::Create(format!("failed to build the OCI runtime spec: {error}"))
}

#[cfg(test)]
mod tests;

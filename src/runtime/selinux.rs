//! SELinux on this host: whether containers can be confined, and their labels in the OCI spec.
//!
//! It reads `/sys/fs/selinux` and the policy's `lxc_contexts` directly, without libselinux. `relabel` labels volumes.

pub(crate) mod relabel;

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use nix::sys::statfs::{PROC_SUPER_MAGIC, fstatfs};
use serde_json::Value;
use shoal_node::selinux::{ContainerContexts, SeLinuxOptions};

use crate::container::ContainerSpec;
use crate::error::Error;
#[cfg(feature = "fuzz")]
pub use relabel::fuzz;

/// The mount point of selinuxfs.
const FILE_SYSTEM: &str = "/sys/fs/selinux";
/// The directory of the host's policies.
const POLICIES: &str = "/etc/selinux";
/// A label that is valid only if `packaging/selinux/shoal.cil` is installed.
const MODULE_LABEL: &str = "system_u:object_r:shoal_module_t:s0";

/// The labels of one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContainerLabels {
    /// `None` if its processes stay in the domain of the runtime.
    pub process: Option<String>,
    /// For its root file system and the pod's own volumes.
    pub file: String,
    /// For volumes that other pods may use at the same time.
    pub shared_volume: String,
    /// For files that all containers of the pod mount, whatever their levels.
    pub shared_file: String,
}

/// Whether the kernel has loaded a policy, enforcing or not.
pub fn is_enabled() -> bool {
    Path::new(FILE_SYSTEM).join("enforce").exists()
}

/// Whether the kernel enforces the policy now.
pub fn is_enforcing() -> bool {
    fs::read_to_string(Path::new(FILE_SYSTEM).join("enforce")).is_ok_and(|mode| mode.trim() == "1")
}

/// Reads the labels that the policy defines for containers.
pub fn contexts() -> Result<ContainerContexts, String> {
    let read = |path: &Path| fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()));
    let config = read(&Path::new(POLICIES).join("config"))?;
    let name = config.lines().filter_map(|line| line.trim().strip_prefix("SELINUXTYPE=")).next_back();
    let name = name.unwrap_or("targeted").trim().trim_matches('"');
    let path = Path::new(POLICIES).join(name).join("contexts/lxc_contexts");
    ContainerContexts::parse(&read(&path)?).ok_or_else(|| format!("{} lacks `process` or `file`", path.display()))
}

/// Whether Shoal's policy module is installed.
pub(crate) fn has_module() -> bool {
    transact("context", MODULE_LABEL).is_ok()
}

/// Checks that the process `launcher` may start confined containers, and that they may write their logs. Otherwise labels
/// would break pods that run without them.
pub(crate) fn check_policy(launcher: i32) -> Result<(), String> {
    // Confined pods lose access to most `hostPath` volumes, so an upgrade alone must not turn labels on.
    if !has_module() {
        return Err("Shoal's SELinux policy module is not installed".to_owned());
    }
    let container = contexts()?.process.label();
    let launcher = fs::read_to_string(format!("/proc/{launcher}/attr/current"));
    let launcher = launcher.map_err(|error| format!("failed to read the runtime's label: {error}"))?;
    let launcher = launcher.trim_end_matches(['\0', '\n']);
    for (source, target, class, permission) in [
        (launcher, container.as_str(), "process", "transition"),
        (container.as_str(), launcher, "fd", "use"),
        (container.as_str(), launcher, "fifo_file", "write"),
    ] {
        let is_allowed = is_allowed(source, target, class, permission);
        if !is_allowed.map_err(|error| format!("the policy does not define {container}: {error}"))? {
            return Err(format!("the policy denies {class}:{permission} from {source} to {target}"));
        }
    }
    Ok(())
}

/// Computes a container's labels; `None` if its pod has none.
pub(crate) fn labels(spec: &ContainerSpec) -> Result<Option<ContainerLabels>, Error> {
    // A sandbox on containerd can outlive a reboot that disabled SELinux.
    let Some(level) = spec.sandbox.assigned.selinux_level.as_deref().filter(|_| is_enabled()) else { return Ok(None) };
    let contexts = contexts().map_err(Error::System)?;
    let options = spec.security.selinux.clone().unwrap_or_default();
    options.check().map_err(Error::Config)?;
    let process = contexts.process_label(&options, level);
    let file = contexts.file_label(&options, level);
    for label in [&process, &file] {
        let checked = transact("context", label);
        checked.map_err(|error| Error::Config(format!("the host's SELinux policy rejects {label}: {error}")))?;
    }
    // As in CRI-O: the container type may not access the processes and IPC objects of the host.
    let shares_host = spec.sandbox.host_pid || spec.sandbox.ipc_namespace.is_none();
    let is_unconfined = spec.security.privileged || shares_host && options == SeLinuxOptions::default();
    Ok(Some(ContainerLabels {
        process: (!is_unconfined).then_some(process),
        file,
        shared_volume: contexts.file_label(&options, &contexts.file.level),
        shared_file: contexts.file.label(),
    }))
}

impl ContainerLabels {
    /// Adds the labels to the OCI spec `config`, for runc and programs like it.
    pub fn apply(&self, config: &mut Value) {
        self.apply_to_process(config);
        if let Some(Value::Object(linux)) = config.get_mut("linux") {
            linux.insert("mountLabel".to_owned(), self.file.as_str().into());
        }
    }

    /// The same for `libcontainer`. It would apply `mountLabel` to file systems that reject it, such as cgroup2.
    pub fn apply_for_libcontainer(&self, config: &mut Value) {
        self.apply_to_process(config);
        for mount in config.get_mut("mounts").and_then(Value::as_array_mut).into_iter().flatten() {
            if mount.get("type").is_some_and(|kind| kind == "tmpfs" || kind == "devpts")
                && let Some(Value::Array(options)) = mount.get_mut("options")
            {
                options.push(format!("context={}", self.file).into());
            }
        }
    }

    fn apply_to_process(&self, config: &mut Value) {
        if let (Some(Value::Object(process)), Some(label)) = (config.get_mut("process"), &self.process) {
            process.insert("selinuxLabel".to_owned(), label.as_str().into());
        }
    }
}

/// Sets the label that this thread gets at its next `execve`.
pub(crate) fn set_exec_label(label: &str) -> io::Result<()> {
    let mut attribute = File::options().write(true).open("/proc/thread-self/attr/exec")?;
    // The path is in the container, whose mounts must not be able to swallow the label.
    if fstatfs(&attribute)?.filesystem_type() != PROC_SUPER_MAGIC {
        return Err(io::Error::other("/proc is not procfs"));
    }
    attribute.write_all(label.as_bytes())
}

fn is_allowed(source: &str, target: &str, class: &str, permission: &str) -> io::Result<bool> {
    let number = |name: &str| -> io::Result<u32> {
        let text = fs::read_to_string(Path::new(FILE_SYSTEM).join("class").join(class).join(name))?;
        text.trim_end_matches(['\0', '\n']).parse().map_err(io::Error::other)
    };
    let response = transact("access", &format!("{source} {target} {}", number("index")?))?;
    // The first field is the vector of allowed permissions. Permissions are numbered from 1.
    let allowed = u32::from_str_radix(response.split(' ').next().unwrap_or_default(), 16).map_err(io::Error::other)?;
    let bit = number(&format!("perms/{permission}"))?.saturating_sub(1);
    Ok(allowed.checked_shr(bit).is_some_and(|bits| bits & 1 == 1))
}

/// Writes a request to a file of selinuxfs and reads the response.
fn transact(name: &str, request: &str) -> io::Result<String> {
    let mut file = File::options().read(true).write(true).open(Path::new(FILE_SYSTEM).join(name))?;
    file.write_all(request.as_bytes())?;
    let mut response = String::new();
    file.read_to_string(&mut response)?;
    Ok(response)
}

//! Finds the PID namespace of a running container, for an ephemeral container that joins it.

use std::fs;
use std::path::{Path, PathBuf};

use crate::{ContainerId, ContainerSpec, Error, cgroup};

/// Maximum number of cgroups that are searched. An init system in the container moves itself into one of its own.
const MAX_CGROUPS: usize = 64;

/// Makes `spec` join the namespace of its target, if it has one. `cgroup_of` gives the cgroup of a container.
pub(crate) fn resolve(spec: &mut ContainerSpec, cgroup_of: impl Fn(&ContainerId) -> PathBuf) -> Result<(), Error> {
    if let Some(target) = &spec.pid_target {
        if matches!(spec.sandbox.assigned.handler, Some(shoal_node::handler::Handler::Gvisor(_))) {
            return Err(Error::Config("a container in gVisor cannot be a target; omit `--target`".to_owned()));
        }
        let found = namespace(&cgroup_of(target)).ok_or_else(|| Error::Config(not_running(target)))?;
        spec.sandbox.process_namespace = Some(found);
    }
    Ok(())
}

/// Checks the result of [`resolve`] before a start. If the target has exited since, another process may have its PID.
pub(crate) fn verify(spec: &ContainerSpec, cgroup_of: impl Fn(&ContainerId) -> PathBuf) -> Result<(), Error> {
    match &spec.pid_target {
        Some(target) if namespace(&cgroup_of(target)) != spec.sandbox.process_namespace => {
            Err(Error::Start(not_running(target)))
        }
        _ => Ok(()),
    }
}

/// The error message for a target without a PID namespace.
pub(crate) fn not_running(target: &ContainerId) -> String {
    format!("the target container {:?} is not running", target.container)
}

/// The namespace of the container's first process. Its cgroup can also hold processes of the node's namespace, during
/// an exec, and of namespaces that the container has created.
fn namespace(container: &Path) -> Option<PathBuf> {
    let depth = namespace_pids("self")?.len() + 1;
    let is_first =
        |pid: &i32| namespace_pids(&pid.to_string()).is_some_and(|pids| pids.len() == depth && pids.last() == Some(&1));
    let mut pending = vec![container.to_owned()];
    for _ in 0..MAX_CGROUPS {
        let group = pending.pop()?;
        if let Some(pid) = cgroup::processes(&group).into_iter().find(is_first) {
            return Some(format!("/proc/{pid}/ns/pid").into());
        }
        let entries = cgroup::directories(&group).into_iter().take(1).flat_map(fs::read_dir).flatten().flatten();
        let children = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        pending.extend(children.take(MAX_CGROUPS).map(|entry| group.join(entry.file_name())));
    }
    None
}

/// The PIDs of a process, from the outermost namespace to its own.
fn namespace_pids(process: &str) -> Option<Vec<u32>> {
    // The process chooses its name, which need not be UTF-8.
    let status = fs::read(format!("/proc/{process}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    let pids = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
    pids.split_whitespace().map(|pid| pid.parse().ok()).collect()
}

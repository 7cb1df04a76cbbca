//! Mounts `/sys/fs/cgroup` on cgroup v1 for a container that joins an existing PID namespace.
//!
//! To expand a mount of the type `cgroup`, `libcontainer` 0.7 looks up the container's PID of that namespace in the
//! host's `/proc`. The start fails unless the host happens to have a process with the same number.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::cgroup;
use crate::cgroup::container::UNMANAGED;

/// On cgroup v1, replaces the `cgroup` mount of the OCI spec `config` with bind mounts of `group`.
pub(super) fn expand(config: &mut Value, group: &Path) {
    if !cgroup::is_v2() {
        replace(config, &cgroup::directories(group));
    }
}

/// Uses the options that `libcontainer` would. The spec's `readonlyPaths` make the mounts read-only.
fn replace(config: &mut Value, directories: &[PathBuf]) {
    let Some(mounts) = config.get_mut("mounts").and_then(Value::as_array_mut) else { return };
    let is_cgroup = |mount: &Value| mount.get("type").and_then(Value::as_str) == Some("cgroup");
    let Some(index) = mounts.iter().position(is_cgroup) else { return };
    let root = Path::new("/sys/fs/cgroup");
    let options = ["nosuid", "noexec", "nodev", "mode=755"];
    let tmpfs = json!({ "destination": root, "type": "tmpfs", "source": "tmpfs", "options": options });
    let binds = directories.iter().filter_map(|source| {
        let hierarchy = source.strip_prefix(root).ok()?.iter().next()?.to_str()?;
        let destination = (!UNMANAGED.contains(&hierarchy)).then(|| root.join(hierarchy))?;
        Some(json!({ "destination": destination, "type": "bind", "source": source.to_str()?, "options": ["rw", "rbind"] }))
    });
    drop(mounts.splice(index..=index, std::iter::once(tmpfs).chain(binds)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_mount_becomes_bind_mounts_in_its_place() {
        let mount = |kind: &str| json!({ "destination": "/d", "type": kind, "source": kind });
        let mut config = json!({ "mounts": [mount("sysfs"), mount("cgroup"), mount("bind")] });
        replace(&mut config, &["/sys/fs/cgroup/cpu/pod/c".into(), "/sys/fs/cgroup/unified/pod/c".into()]);
        let print =
            |one: &Value| format!("{} {}", one["source"].as_str().unwrap(), one["destination"].as_str().unwrap());
        let mounts: Vec<_> = config["mounts"].as_array().unwrap().iter().map(print).collect();
        assert_eq!(
            mounts,
            ["sysfs /d", "tmpfs /sys/fs/cgroup", "/sys/fs/cgroup/cpu/pod/c /sys/fs/cgroup/cpu", "bind /d"]
        );
    }
}

//! The first container of a pod whose handler runs all its containers in one sandbox, as gVisor and Kata do.
//!
//! It needs no image: its root file system holds only read-only mounts of this binary and its libraries.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use shoal_node::handler::Handler;

use crate::container::PodRuntimeSpec;
use crate::gvisor::annotations::{CONTAINER_TYPE, SANDBOX_ID};
use crate::images::toolbox;

/// Its cgroup below the pod's. The name is cAdvisor's for a sandbox, and no container can have it. It has the form of a
/// container's cgroup, so that the pod's usage includes it.
const CGROUP: &str = "POD.0";
/// Its user and group, as in Kubernetes.
const USER: u32 = 65_535;

/// The ID of a pod's sandbox.
pub fn id(pod_uid: &str) -> String {
    format!("{pod_uid}.POD")
}

/// The sandbox's cgroup.
pub fn cgroup(pod_cgroup: &Path) -> PathBuf {
    pod_cgroup.join(CGROUP)
}

/// Writes its OCI bundle to `directory`, and returns the spec. `binary` is Shoal's.
pub fn write_bundle(directory: &Path, pod: &PodRuntimeSpec, pod_cgroup: &Path, binary: &Path) -> io::Result<Value> {
    let bind = |source: &Path, destination: &Path| {
        let options = ["rbind", "ro"];
        json!({ "type": "bind", "source": source, "destination": destination, "options": options })
    };
    let mut mounts = vec![json!({ "type": "proc", "source": "proc", "destination": "/proc" })];
    mounts.push(json!({ "type": "tmpfs", "source": "tmpfs", "destination": "/dev" }));
    mounts.push(bind(binary, Path::new("/shoal")));
    mounts.extend(toolbox::library_paths(binary)?.iter().map(|(library, path)| bind(library, path)));
    let mut namespaces = vec![json!({ "type": "mount" }), json!({ "type": "pid" })];
    for (kind, path) in [("network", &pod.network_namespace), ("ipc", &pod.ipc_namespace), ("uts", &pod.uts_namespace)]
    {
        namespaces.extend(path.iter().map(|path| json!({ "type": kind, "path": path })));
    }
    let mut spec = json!({
        "ociVersion": "1.0.2",
        "root": { "path": "rootfs", "readonly": true },
        "process": {
            "args": ["/shoal", "idle"], "cwd": "/", "user": { "uid": USER, "gid": USER }, "noNewPrivileges": true,
        },
        "mounts": mounts,
        "annotations": { CONTAINER_TYPE: "sandbox", SANDBOX_ID: id(&pod.pod_uid) },
        "linux": { "cgroupsPath": cgroup(pod_cgroup), "namespaces": namespaces },
    });
    if let Some(spec) = spec.as_object_mut().filter(|_| pod.uts_namespace.is_some()) {
        spec.insert("hostname".to_owned(), pod.hostname.as_str().into());
    }
    fs::create_dir_all(directory.join("rootfs"))?;
    let draft = directory.join("config.new");
    fs::write(&draft, spec.to_string())?;
    fs::rename(draft, directory.join("config.json"))?;
    Ok(spec)
}

/// Kills a pod's gVisor sandbox. If it hung, the removal of its containers would wait for it forever.
pub(crate) fn kill_gvisor(pod: &PodRuntimeSpec, pod_cgroup: &Path) {
    if matches!(pod.assigned.handler, Some(Handler::Gvisor(_))) {
        crate::cgroup::kill_everything(&cgroup(pod_cgroup));
    }
}

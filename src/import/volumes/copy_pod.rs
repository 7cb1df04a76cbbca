//! The manifest of a copy pod, which gives the import read-only access to volumes on the source.

use serde_json::{Value, json};

use super::volume::VolumeImport;
use crate::objects::{ClusterObjects, of_resource};
use crate::stop::COPY_POD_LABEL;
use shoal_kube::json::text;

pub const CONTAINER: &str = "copy";
/// The writable directory that receives the sender's binary.
pub const PROGRAM_DIRECTORY: &str = "/shoal-import";
/// The namespace of pods that mount host directories. It is normally exempt from Pod Security and quotas.
pub const HOST_NAMESPACE: &str = "kube-system";
const FALLBACK_IMAGE: &str = "docker.io/library/busybox:1.37";
/// The pod of a killed import releases its volumes after this time, which suffices for 2 TB at 100 Mbit/s.
const LIFETIME_SECONDS: u32 = 3 * 24 * 3600;

/// The choices for one copy pod.
#[derive(Debug, Clone, Copy)]
pub struct CopyPodOptions<'a> {
    pub image: &'a str,
    /// The value of the pod's label: the imported namespace, or empty for a whole cluster.
    pub scope: &'a str,
    /// Restricts a pod whose volumes have no node.
    pub architecture: &'a str,
    /// Mounts the directories instead of the claims, so that one pod serves all namespaces of a node.
    pub uses_host_paths: bool,
    /// Limits slow the copy down, but a ResourceQuota can require them.
    pub has_limits: bool,
}

/// The image of local-path's helper pod, which even an air-gapped node has, or else BusyBox.
pub fn default_image(source: &ClusterObjects) -> &str {
    let configs = of_resource(source, "configmaps").filter(|(key, _)| {
        &*key.name == "local-path-config" && matches!(&*key.namespace, "kube-system" | "local-path-storage")
    });
    let mut lines = configs.flat_map(|(_, config)| text(config, "/data/helperPod.yaml").lines());
    let image =
        lines.find_map(|line| line.trim_start_matches([' ', '-']).strip_prefix("image:")?.split_whitespace().next());
    // The helper image of kind lacks `sleep` and `dd`.
    image.filter(|image| !image.contains("kindest/")).map_or(FALLBACK_IMAGE, |image| image.trim_matches(['"', '\'']))
}

/// The directory in which a copy pod mounts a volume.
pub fn mount_path(volume: &VolumeImport) -> String {
    format!("/volumes/{}", volume.name)
}

/// Builds the pod for volumes of one node. Without host paths, they must also have one namespace.
pub fn manifest(volumes: &[&VolumeImport], options: &CopyPodOptions<'_>) -> Value {
    let mut sources = vec![json!({ "name": "program", "emptyDir": {} })];
    let mut mounts = vec![json!({ "name": "program", "mountPath": PROGRAM_DIRECTORY })];
    for (index, volume) in volumes.iter().enumerate() {
        let name = format!("volume-{index}");
        mounts.push(json!({ "name": name, "mountPath": mount_path(volume), "readOnly": true }));
        // The kubelet changes neither the owners nor the SELinux labels of these two kinds of volume.
        sources.push(if options.uses_host_paths {
            json!({ "name": name, "hostPath": { "path": volume.directory, "type": "Directory" } })
        } else {
            json!({ "name": name, "persistentVolumeClaim": { "claimName": &*volume.claim.name, "readOnly": true } })
        });
    }
    let first = volumes.first();
    let namespace =
        first.filter(|_| !options.uses_host_paths).map_or(HOST_NAMESPACE, |volume| &*volume.claim.namespace);
    let node = first.and_then(|volume| volume.source_node.as_deref());
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "generateName": "shoal-import-", "namespace": namespace,
            "labels": { COPY_POD_LABEL: options.scope, "sidecar.istio.io/inject": "false" },
            "annotations": { "linkerd.io/inject": "disabled" },
        },
        "spec": {
            "nodeName": node,
            "nodeSelector": node.is_none().then(|| json!({ "kubernetes.io/arch": options.architecture })),
            "tolerations": node.map(|_| json!([{ "operator": "Exists" }])),
            "restartPolicy": "Never", "activeDeadlineSeconds": LIFETIME_SECONDS, "terminationGracePeriodSeconds": 1,
            "automountServiceAccountToken": false, "enableServiceLinks": false,
            "volumes": sources, "containers": [container(mounts, options)],
        },
    })
}

fn container(mounts: Vec<Value>, options: &CopyPodOptions<'_>) -> Value {
    let limited =
        json!({ "requests": { "cpu": "10m", "memory": "32Mi" }, "limits": { "cpu": "1", "memory": "512Mi" } });
    json!({
        "name": CONTAINER, "image": options.image, "imagePullPolicy": "IfNotPresent",
        "command": ["sleep", LIFETIME_SECONDS.to_string()],
        "volumeMounts": mounts,
        "resources": if options.has_limits { limited } else { json!({}) },
        "securityContext": {
            "runAsUser": 0, "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
            // These read the files of every user, and the Pod Security level `baseline` allows them.
            "capabilities": { "drop": ["ALL"], "add": ["DAC_OVERRIDE", "FOWNER"] },
            "seLinuxOptions": options.uses_host_paths.then(|| json!({ "type": "spc_t" })),
        },
    })
}

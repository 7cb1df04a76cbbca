//! VolumeSnapshots, restores and clones of a volume whose pod writes all the time.

use super::super::node::{Node, text};
use super::{field, inside, node_on, pod, ready, shell};
use crate::runtime_contract::daemon::Containerd;

const MOUNT: &str = "volumeMounts: [{name: data, mountPath: /data}]";
/// Appends to two files in turn, so that their lengths differ by at most one at any instant. A large file is between them
/// in the order of a copy.
const WRITER: &str =
    "cd /data; dd if=/dev/urandom of=m bs=1M count=4; while :; do echo >>a; echo >>z; sleep 0.001; done";
const SNAPSHOT: &str = "apiVersion: snapshot.storage.k8s.io/v1\nkind: VolumeSnapshot\nmetadata: {name: first}\n\
                        spec: {source: {persistentVolumeClaimName: db}}\n";

fn claim(name: &str, size: &str, rest: &str) -> String {
    format!(
        "---\napiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: {name}}}\n\
         spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: {size}}}}}, {rest}}}\n"
    )
}

/// A pod on the claim of its name.
fn user(name: &str, script: &str, rest: &str) -> String {
    let volumes = format!("  volumes: [{{name: data, persistentVolumeClaim: {{claimName: {name}}}}}]\n");
    pod(name, &volumes, &[shell(script, &format!("{MOUNT}, {rest}"))])
}

/// Takes a snapshot and a clone while the pod writes, and checks both in new pods.
fn copy_a_busy_volume(node: &Node, class: &str) {
    let class = format!("storageClassName: {class}");
    let probes = "readinessProbe: {exec: {command: [ls, /data/z]}, periodSeconds: 1}, \
                  livenessProbe: {exec: {command: ['true']}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 1}";
    node.apply(&(claim("db", "32Mi", &class) + &user("db", WRITER, probes)));
    assert!(node.shoal(&["volume", "enable-snapshots"]).contains("created"));
    ready(node, "db");
    let restore =
        format!("{class}, dataSource: {{apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: first}}");
    let clone = format!("{class}, dataSource: {{kind: PersistentVolumeClaim, name: db}}");
    node.apply(SNAPSHOT);
    for (name, source) in [("restored", restore), ("clone", clone)] {
        node.apply(&(claim(name, "48Mi", &source) + &user(name, "exec sleep 3600", "")));
    }
    let checksum = inside(node, "db", "main", "md5sum /data/m");
    for name in ["restored", "clone"] {
        ready(node, name);
        let lengths = inside(node, name, "main", "stat -c %s /data/a /data/z");
        let lengths: Vec<u64> = lengths.lines().map(|length| length.parse().unwrap()).collect();
        assert!(lengths[1] > 0 && (lengths[1]..=lengths[1] + 1).contains(&lengths[0]), "{name}: {lengths:?}");
        assert_eq!(inside(node, name, "main", "md5sum /data/m"), checksum);
    }
    inside(node, "db", "main", "n=$(stat -c %s /data/z); while [ $(stat -c %s /data/z) = $n ]; do usleep 1000; done");
    assert_eq!(field(node, "db", ".status.containerStatuses[0].restartCount"), "0");
    assert_eq!(
        node.kubectl(&["get", "vs", "first", "-o=jsonpath={.status.readyToUse} {.status.restoreSize}"]),
        "true 32Mi"
    );
}

#[test]
fn snapshot_and_clone_of_a_busy_directory_are_consistent() {
    crate::disks::use_separate();
    let node = node_on(None);
    copy_a_busy_volume(&node, "local");
    assert!(!node.shoal(&["volume", "enable-snapshots"]).contains("created"));

    let content = node.kubectl(&["get", "vsc", "-o=jsonpath={.items[0].metadata.name}"]);
    let status = node.data.path().join("status.yaml");
    let head = "apiVersion: snapshot.storage.k8s.io/v1\nkind: VolumeSnapshotContent";
    std::fs::write(&status, format!("{head}\nmetadata: {{name: {content}}}\nstatus: {{readyToUse: false}}\n")).unwrap();
    let url = format!("--raw=/apis/snapshot.storage.k8s.io/v1/volumesnapshotcontents/{content}");
    let other_node = ["--as=system:node:node-b", "--as-group=system:nodes"];
    assert!(node.try_kubectl(&[&["get", &url][..], &other_node].concat()).is_err_and(|why| why.contains("orbidden")));
    let apply = ["apply", "--server-side", "--force-conflicts", "--subresource=status", "-f", text(&status)];
    let refused = node.try_kubectl(&[&apply[..], &other_node].concat());
    assert!(refused.as_ref().is_err_and(|why| why.contains("not on this node")), "{refused:?}");

    let refused =
        node.try_kubectl(&["patch", "pvc", "db", "-p", r#"{"spec":{"resources":{"requests":{"storage":"1Ei"}}}}"#]);
    assert!(refused.as_ref().is_err_and(|why| why.contains("exceed the size of the data disk")), "{refused:?}");
    node.apply(&claim("huge", "1Ei", ""));
    node.eventually(&["describe", "pvc", "huge"], |events| events.contains("exceed the size of the data disk"));

    let data = node.kubeconfig().with_file_name("volumes").join(".snapshots").join(&content);
    assert!(data.join("data/m").exists());
    let rows = std::fs::read(data.join("data/a")).unwrap();
    node.kubectl(&["delete", "vs", "first"]);
    assert!(!data.exists());

    node.shoal(&["undo", "volumesnapshot/first"]);
    node.kubectl(&["wait", "--for=jsonpath={.status.readyToUse}=true", "vs/first"]);
    assert_eq!(std::fs::read(data.join("data/a")).unwrap(), rows, "the volume was not copied again");
    node.kubectl(&["delete", "vs", "first"]);
    let trashed = node.kubeconfig().with_file_name("volumes").join(".trash").join(&content);
    assert!(trashed.exists());
    node.shoal(&["undo", "--purge", "volumesnapshot/first"]);
    node.eventually(&["get", "pv", "-o=name"], |names| !names.contains(&content) && !trashed.exists());
}

#[test]
fn snapshot_and_clone_of_a_busy_image_are_consistent_on_containerd() {
    let daemon = Containerd::start();
    let node = node_on(Some(&daemon));
    node.apply(
        "apiVersion: storage.k8s.io/v1\nkind: StorageClass\nmetadata: {name: sized}\nprovisioner: local.shoal.dev\n\
         volumeBindingMode: WaitForFirstConsumer\nparameters: {enforce: loop}\n",
    );
    copy_a_busy_volume(&node, "sized");
}

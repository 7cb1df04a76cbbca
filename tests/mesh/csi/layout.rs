//! The paths that a CSI driver receives: kubelet's, and those of volumes that an older release mounted.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};

use super::super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use super::driver::{Driver, SOCKET};
use super::{kubectl, none_left, says};
use shoal::plan::storage::attachment::sha256;

const PLUGINS: &str = "/var/lib/kubelet/plugins/kubernetes.io/csi";
pub const VOLUME: &str = "---
{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: csi.test}, spec: {attachRequired: false}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: pv}, spec: {storageClassName: csi,
  accessModes: [ReadWriteMany], capacity: {storage: 8Mi}, csi: {driver: csi.test, volumeHandle: disk}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {storageClassName: csi, volumeName: pv,
  accessModes: [ReadWriteMany], resources: {requests: {storage: 8Mi}}}}
";

/// The distinct values of one field in all calls of a method.
pub fn paths(driver: &Driver, method: &str, field: u64) -> BTreeSet<String> {
    driver.calls(method).iter().map(|call| call.text(field)).collect()
}

/// Checks the calls and the metadata for the application's file system, block and inline volumes.
pub fn check_kubelet_paths(api: &Machine, node: &Machine, driver: &Driver, pod: &str) {
    let uid = api.field(&format!("pod/{pod}"), ".metadata.uid");
    let staged = [format!("csi.test/{}/globalmount", sha256(&["data"])), "volumeDevices/staging/raw".to_owned()];
    assert_eq!(paths(driver, "NodeStageVolume", 3), staged.map(|path| format!("{PLUGINS}/{path}")).into());
    let volumes = format!("pods/{uid}/volumes/kubernetes.io~csi");
    let published = BTreeSet::from([
        format!("/var/lib/kubelet/{volumes}/data/mount"),
        format!("/var/lib/kubelet/{volumes}/inline/mount"),
        format!("{PLUGINS}/volumeDevices/publish/raw/{uid}"),
    ]);
    assert_eq!(paths(driver, "NodePublishVolume", 4), published);
    let attachment = kubectl(
        api,
        "get volumeattachments -o=jsonpath={.items[?(@.spec.source.persistentVolumeName==\"data\")].metadata.name}",
    );
    let expected = json!({
        "specVolID": "data", "volumeHandle": "data", "driverName": "csi.test", "nodeName": node.name,
        "attachmentID": attachment.trim(), "volumeLifecycleMode": "Persistent",
    });
    let stored = fs::read(node.data.join(volumes).join("data/vol_data.json")).unwrap_or_default();
    assert_eq!(serde_json::from_slice::<Value>(&stored).ok(), Some(expected));
}

/// Creates a pod that uses the volume, and returns its UID.
pub fn create_pod(node: &Machine, name: &str) -> String {
    node.apply(&format!(
        "---\n{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{terminationGracePeriodSeconds: 1,
          volumes: [{{name: data, persistentVolumeClaim: {{claimName: data}}}}], containers: [{{name: main,
          image: shoal.local/toolbox, command: [sleep, forever], volumeMounts: [{{name: data, mountPath: /data}}]}}]}}}}"
    ));
    node.field(&format!("pod/{name}"), ".metadata.uid")
}

#[test]
fn a_volume_of_an_older_release_keeps_working_and_is_unmounted_at_its_old_paths() {
    let segment = Segment::new();
    let mut node = Machine::cluster(&segment, 1, |_| {}).remove(0);
    node.apply(VOLUME);
    let old = create_pod(&node, "old");
    // Without a driver the node writes only the record. Older releases wrote it without the two path fields.
    let hash = sha256(&["kubernetes.io/csi/csi.test^disk"]);
    let file = node.data.join("mounted").join(&hash);
    let record = wait_until("the record is written", PATIENCE, || fs::read(&file).map_err(|error| error.to_string()));
    node.kill_9();
    let mut record: Value = serde_json::from_slice(&record).unwrap();
    record.as_object_mut().unwrap().retain(|field, _| !["staging", "targets"].contains(&field.as_str()));
    fs::write(&file, record.to_string()).unwrap();
    let driver = Driver::start(&node.name, &node.data, &segment.dir().join("disks"), SOCKET);
    node.up(&[]);
    says(&node, "get pod old", "Running");
    node.kubectl(&["exec", "old", "--", "sh", "-c", "echo kept >/data/file"]);

    node.kill_9();
    node.up(&[]);
    node.wait_usable();
    let new = create_pod(&node, "new");
    says(&node, "exec new -- cat /data/file", "kept");
    assert_eq!(node.field("pod/old", ".status.containerStatuses[0].restartCount"), "0");
    kubectl(&node, "delete pod old new --wait=false");
    none_left(&node, "pods");
    let staged = BTreeSet::from([format!("/var/lib/kubelet/plugins/staging/{hash}/globalmount")]);
    let published = [format!("{old}/mounts/data"), format!("{new}/volumes/kubernetes.io~csi/pv")];
    let published = BTreeSet::from(published.map(|path| format!("/var/lib/kubelet/pods/{path}/mount")));
    assert_eq!((&paths(&driver, "NodeStageVolume", 3), &paths(&driver, "NodeUnstageVolume", 2)), (&staged, &staged));
    assert_eq!(paths(&driver, "NodePublishVolume", 4), published);
    assert_eq!(paths(&driver, "NodeUnpublishVolume", 2), published);
    wait_until("nothing is mounted", PATIENCE, || same(driver.mounts(), 0));

    create_pod(&node, "next");
    says(&node, "exec next -- cat /data/file", "kept");
    assert!(
        paths(&driver, "NodeStageVolume", 3).contains(&format!("{PLUGINS}/csi.test/{}/globalmount", sha256(&["disk"])))
    );
}

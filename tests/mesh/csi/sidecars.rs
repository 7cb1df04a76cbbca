//! A volume's life under the unmodified provisioner, attacher, resizer and registrar. `scripts/soak csi` makes their image and runs this.

use super::*;

/// Prints what the sidecars have logged when a test fails.
struct Logs<'m>(&'m Machine);

impl Drop for Logs<'_> {
    fn drop(&mut self) {
        for line in ["get pods,events", "logs -l csi --all-containers --prefix --ignore-errors --tail=25"] {
            if std::thread::panicking() {
                println!("{}", ask(self.0, line).unwrap_or_else(|why| why));
            }
        }
    }
}

/// The loop devices of the host-path driver's block volumes in a directory; detached when this is dropped.
struct LoopDevices(std::path::PathBuf);

impl LoopDevices {
    /// Detaches each, and then runs a command, which finds the volume in `$file`.
    fn detach(&self, then: &str) {
        let script = format!(
            r#"for file in "$0"/*; do for device in $(losetup -nO NAME -j "$file"); do losetup -d $device; {then}; done; done"#
        );
        _ = std::process::Command::new("sh").args(["-c", &script]).arg(&self.0).status();
    }
}

impl Drop for LoopDevices {
    fn drop(&mut self) {
        self.detach("true");
    }
}

fn with_sidecars(segment: &Segment) -> [Machine; 2] {
    let nodes = two_nodes(segment);
    nodes.iter().for_each(|node| import(node, &std::env::var("CSI_IMAGE").unwrap()));
    nodes[0].apply(include_str!("../../clients/csi/sidecars.yaml"));
    nodes
}

fn provision_and_expand(api: &Machine) -> Vec<String> {
    says(api, "get csinode n1 -o=yaml", "id-n1");
    start_app(api);
    let written = writers(api, "n1", |_| {});
    kubectl(api, r#"patch pvc data -p {"spec":{"resources":{"requests":{"storage":"16Mi"}}}}"#);
    says(api, "get pvc data", "16Mi");
    says(api, "describe pvc data", "FileSystemResizeSuccessful");
    says(api, "describe pv", "external-attacher/csi-test");
    says(api, "get volumeattachments", "n1     true");
    says(api, "get --raw /api/v1/nodes/n1/proxy/metrics", r#"persistentvolumeclaim="data""#);
    for verb in ["get", "describe"] {
        println!("{}", kubectl(api, &format!("{verb} pv,pvc,sc,volumeattachments,csinodes,csidrivers")));
    }
    written
}

fn delete(api: &Machine, segment: &Segment) {
    let disks = || std::fs::read_dir(segment.dir().join("disks")).unwrap().flatten();
    let has_data = || disks().any(|disk| disk.path().join("writers").exists());
    assert!(has_data());
    kubectl(api, "delete deployment/app pvc/data pvc/raw --wait=false");
    none_left(api, "pv,pvc,volumeattachments");
    assert!(!has_data());
}

#[test]
#[ignore = "needs the image of scripts/soak.d/csi"]
fn with_the_tests_driver() {
    let segment = Segment::new();
    let [api, mut other] = with_sidecars(&segment);
    let _logs = Logs(&api);
    let [last, first] = [&api, &other]
        .map(|node| Driver::start(&node.name, &node.data, &segment.dir().join("disks"), "plugins/test/csi.sock"));
    kubectl(&api, "label node n0 n1 driver=here");
    kubectl(&api, "label node n0 controller=here");
    provision_and_expand(&api);
    moves_from_a_killed_node(&api, &mut other, &first, |_| {});
    let published = last.calls("NodePublishVolume").len();
    wait_until("it is published again", 2 * PATIENCE, || same(last.calls("NodePublishVolume").len() > published, true));
    delete(&api, &segment);
}

#[test]
#[ignore = "needs the image of scripts/soak.d/csi, with hostpathplugin"]
fn with_the_host_path_driver() {
    let segment = Segment::new();
    let devices = LoopDevices(segment.dir().join("disks"));
    let [api, _other] = with_sidecars(&segment);
    let _logs = Logs(&api);
    api.apply(
        &include_str!("../../clients/csi/host-path.yaml")
            .replace("DISKS", segment.dir().join("disks").to_str().unwrap()),
    );
    kubectl(&api, "label node n1 driver=here controller=here");
    let before = provision_and_expand(&api);
    kubectl(&api, "delete pod -l csi=driver");
    assert_eq!(writers(&api, "n1", |_| {}), before, "mounts outlive the driver's pod");
    // The driver moves with its volumes, once it has detached them.
    kubectl(&api, "label node n1 app-");
    kubectl(&api, "delete pod -l app --wait=false");
    none_left(&api, "volumeattachments");
    kubectl(&api, "label node n1 driver- controller-");
    none_left(&api, "pods -l csi");
    // It makes a loop device only with the volume, and finds it by a path that went with its first container.
    devices.detach(r#"losetup -f "$file""#);
    kubectl(&api, "label node n0 driver=here controller=here app=here");
    assert!(writers(&api, "n0", |_| {}).starts_with(&before));
    delete(&api, &segment);
}

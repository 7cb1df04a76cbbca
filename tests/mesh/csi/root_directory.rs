//! A driver whose kubelet root directory is set to the data directory, as Longhorn needs and Rook allows.

use std::fs;

use super::super::harness::process::bounded;
use super::super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use super::driver::{Driver, SOCKET};
use super::layout::{VOLUME, create_pod, paths};
use super::{import, kubectl, none_left, says};
use crate::runtime_contract::image;

fn start_plugin(node: &Machine) {
    let manifest = include_str!("../../clients/csi/node-plugin.yaml").replace("IMAGE", image::NAME);
    node.apply(&manifest.replace("ROOT", &node.data.to_string_lossy()));
    for container in ["longhorn", "rook"] {
        says(node, &format!("exec plugin -c {container} -- echo started"), "started");
    }
}

/// Checks that a path leads to the volume on the host and in both containers of the plugin.
fn check_visible(node: &Machine, path: &str) {
    assert_eq!(fs::read_to_string(format!("{path}/file")).expect("the host sees the file").trim(), "kept");
    for container in ["longhorn", "rook"] {
        assert_eq!(kubectl(node, &format!("exec plugin -c {container} -- cat {path}/file")).trim(), "kept");
    }
}

/// The container has the host's `/dev`, whose `ptmx` is not on devpts.
fn check_terminal(node: &Machine) {
    let exec = "kubectl exec -it plugin -c rook -- sh -c 'test -t 0 && echo $((6 * 7)) $TERM >/dev/tty'";
    let output = bounded(node.command("script").args(["-qec", exec, "/dev/null"]), PATIENCE).expect("exec failed");
    assert!(output.contains("42 xterm"), "{output}");
}

#[test]
fn csi_paths_below_the_data_directory_are_valid_on_the_host_and_in_the_plugin() {
    let segment = Segment::new();
    let node = Machine::found(&segment, "n0", "embedded");
    let archive = segment.dir().join("busybox.tar");
    image::write(&archive, image::NAME);
    import(&node, archive.to_str().unwrap());
    start_plugin(&node);
    check_terminal(&node);
    // It mounts in the host's namespace, as Longhorn does for shared volumes.
    let driver = Driver::start_with_root(&node.name, &node.data, &segment.dir().join("disks"), SOCKET, &node.data);
    node.apply(VOLUME);
    create_pod(&node, "user");
    says(&node, "get pod user", "Running");
    node.kubectl(&["exec", "user", "--", "sh", "-c", "echo kept >/data/file"]);
    let staged = paths(&driver, "NodeStageVolume", 3).pop_first().unwrap();
    let published = paths(&driver, "NodePublishVolume", 4).pop_first().unwrap();
    check_visible(&node, &staged);
    check_visible(&node, &published);

    // A mount of the plugin reaches the host, and outlives the plugin's pod.
    let own = format!("{}/plugins/kubernetes.io/csi/own", node.data.display());
    fs::create_dir(&own).unwrap();
    kubectl(&node, &format!("exec plugin -c longhorn -- busybox mount --bind {staged} {own}"));
    kubectl(&node, "delete pod plugin");
    start_plugin(&node);
    for path in [&staged, &published, &own] {
        check_visible(&node, path);
    }
    kubectl(&node, &format!("exec plugin -c rook -- busybox umount -l {own}"));
    assert_eq!(fs::read_dir(&own).unwrap().count(), 0);
    kubectl(&node, "delete pod user plugin --wait=false");
    none_left(&node, "pods");
    wait_until("nothing is mounted", PATIENCE, || same(driver.mounts(), 0));
}

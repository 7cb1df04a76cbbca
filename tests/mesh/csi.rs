//! CSI on real nodes. Here the test is attacher and resizer; `sidecars` has the real ones. `driver` and `wire` are the tests' driver,
//! `faults` its misbehaviour.

mod driver;
mod faults;
mod layout;
#[cfg(test)]
mod root_directory;
mod sidecars;
pub mod wire;

use std::time::Instant;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use crate::cluster::node::{SHOAL, run};
use crate::runtime_contract::image;
use driver::{Driver, Fault, SOCKET};

fn ask(api: &Machine, line: &str) -> Result<String, String> {
    api.try_kubectl(&line.split(' ').collect::<Vec<_>>())
}

fn kubectl(api: &Machine, line: &str) -> String {
    api.kubectl(&line.split(' ').collect::<Vec<_>>())
}

fn says(api: &Machine, line: &str, part: &str) {
    wait_until(part, 2 * PATIENCE, || {
        ask(api, line).and_then(|text| if text.contains(part) { Ok(()) } else { Err(text) })
    });
}

fn none_left(api: &Machine, what: &str) {
    wait_until(what, 2 * PATIENCE, || same(ask(api, &format!("get {what} -o=name"))?.trim(), ""));
}

/// Two nodes with the busybox image; the first one votes.
fn two_nodes(segment: &Segment) -> [Machine; 2] {
    let nodes = Machine::cluster(segment, 2, |machine| machine.set("SHOAL_CONTROL_ELIGIBLE", "false"));
    let archive = segment.dir().join("busybox.tar");
    image::write(&archive, image::NAME);
    nodes.iter().for_each(|node| import(node, archive.to_str().unwrap()));
    nodes.try_into().ok().unwrap()
}

fn import(node: &Machine, archive: &str) {
    run(node.command(SHOAL).args(["image", "--data", node.data.to_str().unwrap(), "import", archive]));
}

fn start_app(api: &Machine) {
    kubectl(api, "label node n1 app=here");
    api.apply(&include_str!("../clients/csi/app.yaml").replace("IMAGE", image::NAME));
}

/// Waits until the application writes on a node; gives who has written so far, in turn.
fn writers(api: &Machine, node: &str, meanwhile: impl Fn(&Machine)) -> Vec<String> {
    wait_until("the application writes", 2 * PATIENCE, || {
        meanwhile(api);
        let pod = ask(
            api,
            &format!("get pod -l app --field-selector=spec.nodeName={node} -o=jsonpath={{.items[0].metadata.name}}"),
        )?;
        let script = "test -b /dev/raw && test -d /inline && grep -q $(hostname) /data/writers && uniq /data/writers";
        let said = api.try_kubectl(&["exec", pod.trim(), "--", "sh", "-c", script]);
        Ok(said.map_err(|why| why + &kubectl(api, "get events"))?.lines().map(str::to_owned).collect())
    })
}

/// The process of `dying` is killed and its container writes on, until it is fenced; only then the volume is written elsewhere.
fn moves_from_a_killed_node(api: &Machine, dying: &mut Machine, driver: &Driver, meanwhile: impl Fn(&Machine)) {
    let before = writers(api, "n1", &meanwhile);
    kubectl(api, "label node n0 app=here");
    kubectl(api, "cordon n1");
    kubectl(api, "scale deployment/app --replicas=2");
    says(api, "get events", "Multi-Attach error");
    kubectl(api, "scale deployment/app --replicas=1");
    none_left(api, "pods -l app --field-selector=spec.nodeName=n0");
    dying.kill_9();
    let killed = Instant::now();
    // The replacement comes at once: nothing but the attachment holds it back.
    kubectl(api, "delete pod -l app --force --ignore-not-found");
    writers(api, "n0", &meanwhile);
    println!("with a toleration of 8 s the volume was written on another node after {:?}", killed.elapsed());
    says(api, "get events -A", "ForcedDetachVolume");
    dying.up(&[]);
    wait_until("the node that is back unmounts", 2 * PATIENCE, || same(driver.mounts(), 0));
    let after = writers(api, "n0", &meanwhile);
    assert_eq!(after[..after.len() - 1], before, "never two writers at once");
}

fn attach_all(api: &Machine) {
    let status = r#"{"status":{"attached":true,"attachmentMetadata":{"lun":"7"}}}"#;
    for name in kubectl(api, "get volumeattachments -o=jsonpath={.items[?(@.status.attached==false)].metadata.name}")
        .split_whitespace()
    {
        _ = ask(api, &format!("patch volumeattachment {name} --subresource=status -p {status}"));
    }
}

#[test]
fn a_volume_is_attached_mounted_grown_and_moved_from_a_killed_node() {
    let segment = Segment::new();
    let [api, mut other] = two_nodes(&segment);
    let [last, first] =
        [&api, &other].map(|node| Driver::start(&node.name, &node.data, &segment.dir().join("disks"), SOCKET));
    first.fail("NodeStageVolume", Fault::Die);
    first.fail("NodePublishVolume", Fault::Garbage);
    says(
        &api,
        "get csinode n1 -o=jsonpath={.spec.drivers}",
        r#"{"count":9},"name":"csi.test","nodeID":"id-n1","topologyKeys":["csi.test/rack"]"#,
    );
    says(&api, "get node -l csi.test/rack=one -o=yaml", r#"{"csi.test":"id-n1"}"#);
    api.apply(include_str!("../clients/csi/by-hand.yaml"));
    api.apply(&include_str!("../clients/csi/bystanders.yaml").replace("IMAGE", image::NAME));
    start_app(&api);
    says(&api, "get node n1 -o=jsonpath={.status.volumesInUse}", "kubernetes.io/csi/csi.test^");
    assert!(first.calls("NodeStageVolume").is_empty(), "not before it is attached");
    let pods = writers(&api, "n1", attach_all);
    says(&api, "get events", "NodeStageVolume: rpc error");
    calls_carry_what_the_objects_say(&first, &pods[0]);
    layout::check_kubelet_paths(&api, &other, &first, &pods[0]);
    says(&api, "get --raw /api/v1/nodes/n1/proxy/metrics", r#"persistentvolumeclaim="data"} 300"#);
    grows(&api, &first);
    lost_mount_is_restored_before_a_restart(&api, &first, &pods[0]);
    a_node_writes_only_its_own(&api);
    says(&api, "logs onlooker", "device-plugins plugins plugins_registry pod-resources pods plugins_registry/test.sock .");

    moves_from_a_killed_node(&api, &mut other, &first, attach_all);
    says(&api, "get events", "driver name absent.test not found");
    last.fail("NodeUnpublishVolume", Fault::Code(13));
    last.fail("NodeUnstageVolume", Fault::Die);
    kubectl(&api, "delete deployment/app pod/driverless pod/onlooker --wait=false");
    none_left(&api, "volumeattachments,pods");
    assert_eq!((last.mounts(), last.has_faults_left()), (0, false));
    assert!(segment.dir().join("disks/data/writers").exists());
    drop(last);
    wait_until("the driver is withdrawn", PATIENCE, || {
        same(ask(&api, "get csinode n0 -o=jsonpath={.spec.drivers[*]}")?.trim(), "")
    });
}

fn calls_carry_what_the_objects_say(driver: &Driver, pod: &str) {
    let call = |method, id| driver.calls(method).into_iter().find(|call| call.text(1).starts_with(id)).unwrap();
    let (stage, publish, inline) =
        (call("NodeStageVolume", "data"), call("NodePublishVolume", "data"), call("NodePublishVolume", "csi-"));
    let mount = stage.field(4).field(2);
    assert_eq!(
        [stage.entry(2, "lun"), stage.entry(5, "key"), stage.entry(6, "tier"), mount.text(1), mount.text(2)],
        ["7", "of-stage", "gold", "ext4", "noatime"]
    );
    for (call, staged, is_inline) in [(publish, stage.text(3), "false"), (inline, String::new(), "true")] {
        let of = |key: &str| call.entry(8, &format!("csi.storage.k8s.io/{key}"));
        assert_eq!(
            [call.text(3), call.entry(7, "key"), of("pod.name"), of("ephemeral")],
            [&staged, "of-publish", pod, is_inline]
        );
        let tokens: serde_json::Value = serde_json::from_str(&of("serviceAccount.tokens")).unwrap();
        assert_eq!(tokens["vault"]["token"].as_str().unwrap().split('.').count(), 3);
    }
}

fn grows(api: &Machine, driver: &Driver) {
    kubectl(api, r#"patch pvc data -p {"spec":{"resources":{"requests":{"storage":"16Mi"}}}}"#);
    kubectl(api, r#"patch pv data -p {"spec":{"capacity":{"storage":"16Mi"}}}"#);
    kubectl(
        api,
        r#"patch pvc data --subresource=status -p {"status":{"allocatedResourceStatuses":{"storage":"NodeResizePending"}}}"#,
    );
    says(api, "get pvc data", "16Mi");
    let call = driver.calls("NodeExpandVolume").remove(0);
    assert_eq!([call.field(3).text(1), call.entry(6, "key")], ["16777216", "of-stage"]);
}

fn lost_mount_is_restored_before_a_restart(api: &Machine, driver: &Driver, pod: &str) {
    let mounts = driver.mounts();
    driver.lose_targets();
    assert_eq!(driver.mounts(), mounts - 1);
    // The container may exit before the command has returned.
    _ = ask(api, &format!("exec {pod} -- touch /data/before /data/exit"));
    says(api, "get events", "is no longer mounted on the node");
    says(api, &format!("exec {pod} -- ls /data"), "before");
    assert_eq!(driver.mounts(), mounts);
}

fn a_node_writes_only_its_own(api: &Machine) {
    for (line, why) in [
        (r#"patch csinode n0 -p {"spec":{"drivers":[]}}"#, "its own CSINode"),
        (r#"patch node n1 --subresource=status -p {"status":{"volumesAttached":null}}"#, "Forbidden"),
        ("delete volumeattachment any", "Forbidden"),
    ] {
        let answer = ask(api, &format!("{line} --as=system:node:n1 --as-group=system:nodes"));
        assert!(answer.as_ref().is_err_and(|said| said.contains(why)), "{line}: {answer:?}");
    }
}

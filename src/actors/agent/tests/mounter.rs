//! The volume manager over restarts, and with drivers that fail or hang.

use std::sync::atomic::Ordering;

use super::*;
use shoal_plan::storage::local::{PROVISIONER, STATE};
use shoal_runtime::volume::hollow::ATTACHABLE;

fn claim_key() -> ObjectKey {
    ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, "default", "c")
}

fn volume_key() -> ObjectKey {
    ObjectKey::new(id::PERSISTENT_VOLUMES, "", "v")
}

impl Bench {
    async fn with_claim(driver: &str, mode: &str) -> Self {
        let bench = Self::start().await;
        let claim = json!({ "name": "c", "namespace": "default", "uid": "uid-c" });
        let source = json!({ "driver": driver, "volumeHandle": "v", "volumeAttributes": { "node": "n1" } });
        let spec = json!({ "accessModes": [mode], "capacity": { "storage": "1" }, "claimRef": claim, "csi": source });
        bench.api.put(volume_key(), json!({ "metadata": { "name": "v" }, "spec": spec }));
        bench.api.put(
            claim_key(),
            json!({ "metadata": claim, "spec": { "volumeName": "v" }, "status": { "phase": "Bound" } }),
        );
        bench.pass(1).await;
        bench
    }

    async fn add_user(&self, name: &str) {
        let volumes = json!({ "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "c" } }] });
        self.api.put(key(name), pod(name, json!({ "volumeMounts": [{ "name": "data", "mountPath": "/d" }] }), volumes));
        self.pass(1).await;
    }

    fn amend(&self, key: ObjectKey, patch: Value) {
        let mut object = self.api.value(&key).unwrap();
        json_patch::merge(&mut object, &patch);
        self.api.put(key, object);
    }

    /// Whether the volume is reported in use, whether it is staged, and how often it is published.
    fn mounts(&self) -> (bool, bool, usize) {
        let node = self.api.value(&ObjectKey::new(id::NODES, "", "n1")).unwrap();
        let volume = self.volumes.persistent().pop().unwrap_or_default();
        (
            node["status"]["volumesInUse"] == json!(["kubernetes.io/csi/hollow.shoal.dev^v"]),
            volume.staged,
            volume.published.len(),
        )
    }

    fn assert_event(&self, reason: &str, part: &str) {
        let events = self.api.events();
        assert!(events.iter().any(|event| event.contains(reason) && event.contains(part)), "{events:#?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_with_a_claim_or_host_path_does_not_start_beside_a_running_orphan_without_a_quorum() {
    let mut bench = Bench::with_claim(PROVISIONER, "ReadWriteOnce").await;
    bench.add_user("new").await;
    let (before, new) = (bench.machine.containers(), bench.pod("new").unwrap());
    assert_eq!(bench.running(), 1);
    // An outdated store has the predecessor of the running pod.
    bench.halt().await;
    bench.api.cut_off.store(true, Ordering::SeqCst);
    bench.api.forget(&key("new"));
    bench.add_user("old").await;
    let host_path = json!({ "volumes": [{ "name": "data", "hostPath": { "path": "/srv" } }] });
    bench.api.put(key("host"), pod("host", json!({}), host_path));
    bench.api.put(key("stateless"), pod("stateless", json!({}), json!({})));
    bench.boot().await;
    bench.pass(60).await;
    assert_eq!(bench.running(), 2);
    for name in ["old", "host"] {
        assert!(bench.line(name).ends_with("AwaitingConfirmation"), "{}", bench.line(name));
    }

    bench.api.forget(&key("old"));
    bench.api.forget(&key("host"));
    bench.api.forget(&key("stateless"));
    bench.api.put(key("new"), new);
    bench.api.cut_off.store(false, Ordering::SeqCst);
    bench.pass(60).await;
    assert_eq!(bench.machine.containers(), before);
}

#[tokio::test(start_paused = true)]
async fn a_running_orphan_holds_back_only_the_pods_of_its_own_volume() {
    for has_volume in [true, false] {
        let mut bench = Bench::with_claim(PROVISIONER, "ReadWriteOnce").await;
        bench.api.put(key("old"), if has_volume { replica("old", "db") } else { pod("old", json!({}), json!({})) });
        bench.pass(1).await;
        bench.halt().await;
        bench.api.forget(&key("old"));
        // An unfinished restore keeps the orphan running.
        let mark = shoal_plan::cluster::restore::mark_key();
        bench.api.put(mark.clone(), json!({ "metadata": { "name": &*mark.name, "namespace": &*mark.namespace } }));
        bench.add_user("new").await;
        bench.boot().await;
        bench.pass(30).await;
        assert_eq!(bench.line("new").ends_with("AwaitingPredecessor"), has_volume, "{}", bench.line("new"));
        assert_eq!(bench.running(), if has_volume { 1 } else { 2 });
        bench.halt().await;
    }
}

/// A pod of the ReplicaSet `owner` that mounts the claim, and needs 20 s to stop.
fn replica(name: &str, owner: &str) -> Value {
    let container = json!({
        "env": [{ "name": "HOLLOW_TERM_MS", "value": "20000" }], "volumeMounts": [{ "name": "data", "mountPath": "/d" }],
    });
    let volumes = json!({ "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "c" } }] });
    let mut pod = pod(name, container, volumes);
    pod["metadata"]["ownerReferences"] =
        json!([{ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": owner, "uid": owner, "controller": true }]);
    pod
}

#[tokio::test(start_paused = true)]
async fn a_replacement_starts_only_when_its_predecessor_has_left_the_volume() {
    for (is_forced, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut bench = Bench::with_claim(PROVISIONER, "ReadWriteOnce").await;
        bench.api.put(key("old"), replica("old", "db"));
        bench.pass(1).await;
        let is_running = |bench: &Bench, uid: &str| {
            let mut containers = bench.machine.containers().into_iter();
            containers.any(|one| one.id.pod_uid == uid && matches!(one.phase, shoal_runtime::Phase::Running { .. }))
        };
        assert!(is_running(&bench, "uid-old"));
        if restarts {
            bench.halt().await;
        }
        if is_forced {
            bench.api.forget(&key("old"));
        } else {
            bench.api.delete(&key("old"), 30);
        }
        bench.api.put(key("new"), replica("new", "db"));
        bench.api.put(key("other"), replica("other", "backup"));
        if restarts {
            bench.boot().await;
        }
        for tick in 0..600 {
            let both = is_running(&bench, "uid-old") && is_running(&bench, "uid-new");
            assert!(!both, "two writers after {tick} ticks; forced: {is_forced}, restarts: {restarts}");
            if tick == 50 && !is_forced {
                assert!(bench.line("new").ends_with("AwaitingPredecessor"), "{}", bench.line("new"));
                assert!(is_running(&bench, "uid-other"), "another workload does not wait");
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert!(is_running(&bench, "uid-new"), "forced: {is_forced}, restarts: {restarts}");
        bench.halt().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_attachable_volume_is_in_use_from_before_it_is_staged_until_it_is_unstaged() {
    let mut bench = Bench::with_claim(ATTACHABLE, "ReadWriteMany").await;
    bench.api.cut_off.store(true, Ordering::SeqCst);
    bench.add_user("a").await;
    assert_eq!(bench.mounts(), (true, false, 0));
    bench.api.cut_off.store(false, Ordering::SeqCst);
    bench.pass(140).await;
    assert_eq!(bench.mounts(), (true, false, 0), "it is not attached");
    let volume = shoal_plan::storage::attachment::CsiVolumeId { driver: ATTACHABLE, handle: "v" };
    bench.api.put(volume.attachment("n1"), json!({ "metadata": {}, "status": { "attached": true } }));
    let attached = json!([{ "name": volume.unique_name(), "devicePath": "" }]);
    bench.amend(ObjectKey::new(id::NODES, "", "n1"), json!({ "status": { "volumesAttached": attached } }));
    bench.pass(320).await;
    bench.add_user("b").await;
    bench.halt().await;
    bench.volumes.reboot();
    bench.boot().await;
    assert_eq!(bench.mounts(), (true, true, 2));
    bench.api.delete(&key("a"), 1);
    bench.pass(3).await;
    assert_eq!(bench.mounts(), (true, true, 1));

    // Only the record is left to tell of it, and the driver is not up yet.
    bench.halt().await;
    [key("b"), claim_key(), volume_key()].iter().for_each(|key| bench.api.forget(key));
    bench.volumes.fail(true);
    bench.boot().await;
    bench.pass(15).await;
    assert_eq!((bench.mounts(), bench.running()), ((true, true, 1), 0));
    bench.volumes.fail(false);
    bench.pass(11).await;
    assert_eq!(bench.mounts(), (false, false, 0));
}

#[tokio::test(start_paused = true)]
async fn a_volume_for_one_pod_is_kept_from_a_second_until_a_hung_driver_has_let_go() {
    let mut bench = Bench::with_claim(PROVISIONER, "ReadWriteOncePod").await;
    bench.add_user("z").await;
    bench.halt().await;
    bench.add_user("a").await;
    bench.boot().await;
    bench.assert_event("a FailedMount", "ReadWriteOncePod");
    bench.volumes.hang(true);
    bench.api.delete(&key("z"), 1);
    bench.pass(5).await;
    bench.api.put(key("other"), pod("other", json!({}), json!({})));
    bench.pass(1).await;
    assert!(bench.line("other").starts_with("Running"));
    bench.pass(130).await;
    bench.assert_event("z FailedUnmount", "timed out after 120s");
    assert_eq!((bench.running(), bench.pod("z").is_some()), (1, true));
    bench.volumes.hang(false);
    bench.pass(600).await;
    assert_eq!((bench.running(), bench.pod("z"), bench.mounts()), (2, None, (false, true, 1)));
}

#[tokio::test(start_paused = true)]
async fn a_growth_that_fails_is_on_the_claim_until_it_succeeds() {
    let bench = Bench::with_claim(PROVISIONER, "ReadWriteOnce").await;
    bench.add_user("a").await;
    bench.volumes.fail(true);
    bench.amend(volume_key(), json!({ "spec": { "capacity": { "storage": "9" } } }));
    bench.amend(claim_key(), json!({ "status": { "allocatedResourceStatuses": { "storage": "NodeResizePending" } } }));
    bench.pass(1).await;
    let (status, revision) = (|| bench.api.value(&claim_key()).unwrap()["status"].take(), bench.api.revision());
    assert_eq!(status()["conditions"][0]["type"], "NodeResizeError");
    bench.pass(60).await;
    assert_eq!(bench.api.revision(), revision, "the same failure is written once");
    bench.volumes.fail(false);
    bench.pass(11).await;
    assert_eq!(
        (status(), bench.volumes.persistent()[0].size_bytes),
        (json!({ "phase": "Bound", "capacity": { "storage": "9" } }), 9)
    );
}

#[tokio::test(start_paused = true)]
async fn a_released_volume_is_not_deleted_under_a_pod_nor_reached_without_its_claim() {
    let bench = Bench::with_claim(PROVISIONER, "ReadWriteOnce").await;
    let volumes = json!({ "volumes": [{ "name": "data", "csi": { "driver": "kubernetes.io/host-path" } }] });
    bench.api.put(key("b"), pod("b", json!({ "volumeMounts": [{ "name": "data", "mountPath": "/d" }] }), volumes));
    bench.add_user("a").await;
    bench.assert_event("b FailedMount", "does not support inline volumes");
    bench.amend(
        volume_key(),
        json!({ "spec": { "persistentVolumeReclaimPolicy": "Delete" }, "status": { "phase": "Released" } }),
    );
    bench.pass(1).await;
    bench.assert_event("VolumeFailedDelete", "uid-a still uses the volume");
    bench.api.forget(&key("a"));
    bench.pass(60).await;
    assert_eq!(bench.volumes.persistent(), []);
    assert_eq!(bench.api.value(&volume_key()).unwrap()["metadata"]["annotations"][STATE], "deleted");
}

#[tokio::test(start_paused = true)]
async fn disconnected_mount_is_staged_and_published_again() {
    for (step, error, is_mounted_again) in [
        ("HOLLOW_FAIL_START", "/d: Transport endpoint is not connected (os error 107)", true),
        ("HOLLOW_FAIL_CREATE", "stat /d: transport endpoint is not connected", true),
        ("HOLLOW_FAIL_START", "executable file not found", false),
    ] {
        let bench = Bench::with_claim(PROVISIONER, "ReadWriteOnce").await;
        let mounts = json!([{ "name": "data", "mountPath": "/d" }]);
        let container = json!({ "volumeMounts": mounts, "env": [{ "name": step, "value": error }] });
        let volumes = json!({ "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "c" } }] });
        bench.api.put(key("a"), pod("a", container, volumes));
        bench.pass(1).await;
        bench.volumes.reboot();
        bench.pass(60).await;
        assert_eq!(bench.mounts(), (false, is_mounted_again, usize::from(is_mounted_again)), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_keeps_drivers_running_for_a_limited_time_until_volumes_are_unmounted() {
    for is_hung in [false, true] {
        let bench = Bench::with_claim(PROVISIONER, "ReadWriteOnce").await;
        bench.api.put(key("driver"), pod("driver", json!({}), json!({ "priority": 9 })));
        bench.add_user("a").await;
        bench.volumes.hang(is_hung);
        let watch = async {
            bench.pass(10).await;
            assert_eq!(bench.running(), usize::from(is_hung));
            bench.pass(15).await;
            assert_eq!(bench.running(), 0);
        };
        tokio::join!(bench.parts.shutdown.end_pods(Duration::from_secs(30)), watch);
    }
}

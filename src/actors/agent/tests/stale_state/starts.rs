//! Which pods start after a boot, and what a node keeps after the loss of its store.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use crate::agent::tests::api::FakeApi;
use crate::agent::tests::{Bench, key, pod};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::cluster::fencing::FENCED;
use shoal_plan::cluster::restore::mark_key;
use shoal_world::disk::sim::SimDisk;

fn owned(name: &str, kind: &str) -> Value {
    let mut pod = pod(name, json!({}), json!({}));
    pod["metadata"]["annotations"] = json!({ FENCED: "false" });
    pod["metadata"]["ownerReferences"] =
        json!([{ "apiVersion": "apps/v1", "kind": kind, "name": name, "uid": "owner", "controller": true }]);
    pod
}

impl Bench {
    /// A node that runs the bare pod `web` and the StatefulSet pod `db`.
    async fn with_database(disk: &SimDisk) -> Self {
        let bench = Self::with_pod(disk).await;
        bench.api.put(key("db"), owned("db", "StatefulSet"));
        bench.pass(1).await;
        assert_eq!(bench.running(), 2);
        bench
    }

    /// Restarts the node process without contact. `meanwhile` runs while it is down.
    async fn restart_cut_off(&mut self, disk: &SimDisk, meanwhile: fn(&mut Self)) {
        self.halt().await;
        self.api.cut_off.store(true, Ordering::SeqCst);
        meanwhile(self);
        self.parts.state_guard = super::load_guard(&self.api, 1, disk.boot());
        self.boot().await;
        self.pass(30).await;
    }

    fn kill_containers(&mut self) {
        for container in self.machine.containers() {
            self.machine.kill(&container.id);
        }
    }

    async fn found_again(&mut self, disk: &SimDisk) {
        let empty = FakeApi::new();
        empty.put(ObjectKey::new(id::NAMESPACES, "", "default"), json!({ "metadata": {} }));
        empty.is_sole_voter.store(true, Ordering::SeqCst);
        self.restart_on(empty, 2, disk).await;
        self.api.put(key("new"), pod("new", json!({}), json!({})));
    }

    fn assert_state(&self, name: &str, state: &str) {
        assert!(self.line(name).ends_with(state), "{name}: {}", self.line(name));
    }
}

#[tokio::test(start_paused = true)]
async fn only_stateless_pods_start_after_a_boot_without_contact() {
    let disk = SimDisk::new(1);
    let mut bench = Bench::with_database(&disk).await;
    for (name, kind) in [("job", "Job"), ("operated", "Cluster"), ("replica", "ReplicaSet"), ("daemon", "DaemonSet")] {
        bench.api.put(key(name), owned(name, kind));
    }
    let nfs = json!({ "name": "data", "nfs": { "server": "nfs.example", "path": "/" } });
    let claim = json!({ "name": "data", "persistentVolumeClaim": { "claimName": "unknown" } });
    for (name, volume) in [("nfs", nfs), ("claim", claim)] {
        bench.api.put(key(name), pod(name, json!({}), json!({ "volumes": [volume] })));
    }
    let mut host = owned("host", "ReplicaSet");
    host["spec"]["volumes"] = json!([{ "name": "data", "hostPath": { "path": "/srv" } }]);
    bench.api.put(key("host"), host);
    bench.pass(1).await;
    bench.restart_cut_off(&disk, |bench| bench.machine.reboot()).await;
    bench.restart_cut_off(&disk, |_| ()).await;
    assert_eq!(bench.running(), 3);
    for name in ["db", "job", "operated", "nfs", "claim", "host"] {
        bench.assert_state(name, "AwaitingConfirmation");
    }
    bench.api.cut_off.store(false, Ordering::SeqCst);
    bench.pass(2).await;
    for name in ["db", "job", "operated"] {
        bench.assert_state(name, "running");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deletion_that_the_watch_has_not_delivered_prevents_the_start() {
    let disk = SimDisk::new(1);
    let mut bench = Bench::with_database(&disk).await;
    bench.restart_cut_off(&disk, |bench| bench.machine.reboot()).await;
    bench.api.delete_unseen(&key("db"));
    bench.api.cut_off.store(false, Ordering::SeqCst);
    bench.pass(2).await;
    bench.assert_state("db", "AwaitingConfirmation");
    assert_eq!(bench.machine.containers().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn crashed_containers_restart_without_contact_only_in_the_same_boot() {
    let disk = SimDisk::new(1);
    let mut bench = Bench::with_database(&disk).await;
    bench.restart_cut_off(&disk, Bench::kill_containers).await;
    bench.assert_state("db", "restarts=1 running");
    // The sandboxes survive this boot, as with containerd.
    Arc::make_mut(&mut bench.parts.node).machine.boot_id = "next".to_owned();
    bench.restart_cut_off(&disk, Bench::kill_containers).await;
    bench.restart_cut_off(&disk, |_| ()).await;
    bench.assert_state("db", "restarts=1 AwaitingConfirmation");
}

#[tokio::test(start_paused = true)]
async fn a_stopped_stateful_pod_does_not_restart_beside_a_running_orphan_without_contact() {
    let disk = SimDisk::new(1);
    let mut bench = Bench::with_database(&disk).await;
    let meanwhile = |bench: &mut Bench| {
        for container in bench.machine.containers().iter().filter(|one| one.id.pod_uid == "uid-db") {
            bench.machine.kill(&container.id);
        }
        bench.api.forget(&key("web"));
    };
    bench.restart_cut_off(&disk, meanwhile).await;
    bench.assert_state("db", "AwaitingConfirmation");
    assert_eq!(bench.running(), 1);
    bench.api.cut_off.store(false, Ordering::SeqCst);
    bench.pass(30).await;
    bench.assert_state("db", "restarts=1 running");
    assert_eq!(bench.running(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_sole_voter_needs_no_barrier_but_obeys_the_out_of_service_taint() {
    let disk = SimDisk::new(1);
    let mut bench = Bench::with_database(&disk).await;
    let set_taints = |api: &FakeApi, taints: Value| {
        let key = ObjectKey::new(id::NODES, "", "n1");
        let mut node = api.value(&key).unwrap();
        node["spec"]["taints"] = taints;
        api.put(key, node);
    };
    bench.api.is_sole_voter.store(true, Ordering::SeqCst);
    set_taints(&bench.api, json!([{ "key": "node.kubernetes.io/out-of-service", "effect": "NoExecute" }]));
    bench.restart_cut_off(&disk, |bench| bench.machine.reboot()).await;
    bench.assert_state("db", "NodeOutOfService");
    set_taints(&bench.api, json!([]));
    bench.pass(1).await;
    bench.assert_state("db", "running");
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_outlasts_the_hold_adopts_its_pods_and_removes_the_rest() {
    let disk = SimDisk::new(1);
    let mut bench = Bench::with_database(&disk).await;
    let (saved, before) = (bench.pod("db").unwrap(), bench.machine.containers());
    bench.found_again(&disk).await;
    bench.api.put(mark_key(), json!({ "metadata": {} }));
    bench.pass(4_000).await;
    bench.api.put(key("db"), saved);
    bench.pass(5).await;
    assert_eq!(bench.machine.containers(), before);
    bench.api.forget(&mark_key());
    bench.pass(5).await;
    bench.assert_state("db", "restarts=0 running");
    bench.assert_state("new", "running");
    assert_eq!(bench.running(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_hold_survives_a_restart_and_ends_after_an_hour() {
    let disk = SimDisk::new(1);
    let mut bench = Bench::with_database(&disk).await;
    let before = bench.machine.containers();
    bench.found_again(&disk).await;
    bench.pass(1_800).await;
    bench.restart_on(Arc::clone(&bench.api), 2, &disk).await;
    bench.pass(1_700).await;
    assert_eq!(bench.machine.containers(), before);
    bench.assert_state("new", "AwaitingRestore");
    bench.pass(120).await;
    bench.assert_state("new", "running");
    assert_eq!(bench.running(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_hold_ends_when_no_container_is_left() {
    let disk = SimDisk::new(1);
    let mut bench = Bench::with_database(&disk).await;
    bench.found_again(&disk).await;
    bench.machine.reboot();
    bench.pass(5).await;
    bench.assert_state("new", "running");
}

#[tokio::test(start_paused = true)]
async fn sandboxes_without_a_running_container_are_held_only_in_the_same_boot() {
    for is_held_before_boot in [false, true] {
        let disk = SimDisk::new(1);
        let mut bench = Bench::with_database(&disk).await;
        if is_held_before_boot {
            bench.found_again(&disk).await;
            bench.kill_containers();
            bench.pass(5).await;
            bench.assert_state("new", "AwaitingRestore");
        }
        // The sandboxes survive this boot, as with containerd.
        bench.halt().await;
        bench.kill_containers();
        Arc::make_mut(&mut bench.parts.node).machine.boot_id = "next".to_owned();
        if is_held_before_boot {
            bench.restart_on(Arc::clone(&bench.api), 2, &disk).await;
        } else {
            bench.found_again(&disk).await;
        }
        bench.pass(5).await;
        bench.assert_state("new", "running");
        assert_eq!(bench.machine.containers().len(), 1);
    }
}

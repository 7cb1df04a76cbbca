//! The agent during a restore: it deletes no volume and sweeps no pod.

use super::*;
use shoal_plan::cluster::restore::mark_key;
use shoal_plan::storage::local::{PROVISIONER, STATE};

#[tokio::test(start_paused = true)]
async fn the_sweep_waits_for_the_end_of_a_restore_and_a_restored_pod_is_adopted() {
    let mut bench = Bench::start().await;
    for name in ["restored", "stray"] {
        bench.api.put(key(name), pod(name, json!({}), json!({})));
    }
    bench.pass(1).await;
    bench.halt().await;
    let saved = bench.api.value(&key("restored")).unwrap();
    bench.api.put(mark_key(), json!({ "metadata": {} }));
    for name in ["restored", "stray"] {
        bench.api.forget(&key(name));
    }
    bench.boot().await;
    bench.pass(5).await;
    assert_eq!(bench.running(), 2);
    bench.api.put(key("restored"), saved);
    bench.api.forget(&mark_key());
    bench.pass(5).await;
    assert_eq!((bench.running(), bench.line("restored")), (1, "Running ready=True restarts=0 running".to_owned()));
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_released_volume_is_deleted_only_after_the_end_of_a_restore() {
    let bench = Bench::start().await;
    let key = ObjectKey::new(id::PERSISTENT_VOLUMES, "", "v");
    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "capacity": { "storage": "1" }, "persistentVolumeReclaimPolicy": "Delete",
        "claimRef": { "name": "c", "namespace": "default", "uid": "uid-c" },
        "csi": { "driver": PROVISIONER, "volumeHandle": "v", "volumeAttributes": { "node": "n1" } },
    });
    bench.api.put(key.clone(), json!({ "metadata": { "name": "v" }, "spec": spec }));
    bench.pass(1).await;
    bench.api.put(mark_key(), json!({ "metadata": {} }));
    let mut volume = bench.api.value(&key).unwrap();
    volume["status"] = json!({ "phase": "Released" });
    bench.api.put(key.clone(), volume);
    bench.pass(60).await;
    assert_eq!(bench.volumes.persistent().len(), 1);
    bench.api.forget(&mark_key());
    bench.pass(60).await;
    assert_eq!(bench.api.value(&key).unwrap()["metadata"]["annotations"][STATE], "deleted");
}

//! Pods that take too much of the node.

use serde_json::{Value, json};

use super::{Bench, condition, key, pod};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_runtime::MachineRoom;
use shoal_runtime::volume::DiskSpace;

/// A pod that writes so many bytes.
fn writer(name: &str, bytes: u64, limit: Option<&str>) -> Value {
    let limits = limit.map_or_else(|| json!({}), |limit| json!({ "limits": { "ephemeral-storage": limit } }));
    pod(
        name,
        json!({ "env": [{ "name": "HOLLOW_WRITES", "value": bytes.to_string() }], "resources": limits }),
        json!({}),
    )
}

impl Bench {
    fn free_disk(&self, percent: u64) {
        self.volumes.set_disk(DiskSpace { bytes: 100, free_bytes: percent, ..DiskSpace::default() });
    }

    fn disk_pressure(&self) -> String {
        self.node_condition("DiskPressure")
    }

    pub fn node_condition(&self, name: &str) -> String {
        let node = self.api.value(&ObjectKey::new(id::NODES, "", "n1")).unwrap();
        condition(&node, name).to_owned()
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_keeps_more_than_its_limit_is_evicted() {
    let mut bench = Bench::start().await;
    bench.api.put(key("greedy"), writer("greedy", 4097, Some("4Ki")));
    bench.api.put(key("modest"), writer("modest", 4096, Some("4Ki")));
    bench.api.put(key("free"), writer("free", 1 << 40, None));
    bench.pass(60).await;
    let greedy = bench.pod("greedy").unwrap();
    assert_eq!((&greedy["status"]["phase"], &greedy["status"]["reason"]), (&json!("Failed"), &json!("Evicted")));
    assert_eq!(condition(&greedy, "DisruptionTarget"), "True");
    assert_eq!(bench.line("modest"), "Running ready=True restarts=0 running");
    assert_eq!(bench.line("free"), "Running ready=True restarts=0 running");
    assert_eq!(bench.machine.containers().len(), 2, "what it wrote is gone");

    // A node that restarts does not run it again.
    bench.halt().await;
    bench.boot().await;
    bench.pass(60).await;
    assert_eq!(bench.pod("greedy").unwrap()["status"]["reason"], "Evicted");
    assert_eq!(bench.running(), 2);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_disk_is_almost_full_says_so_and_evicts_who_keeps_most() {
    let mut bench = Bench::start().await;
    bench.parts.runtime.pull("registry.example/unused:1", None).await.unwrap();
    for (name, bytes) in [("small", 1000), ("large", 2000)] {
        bench.api.put(key(name), writer(name, bytes, None));
    }
    bench.free_disk(5);
    bench.pass(60).await;
    assert_eq!(bench.disk_pressure(), "False");
    let images = bench.parts.runtime.images().await.unwrap().len();

    bench.free_disk(4);
    bench.pass(12).await;
    assert_eq!(bench.disk_pressure(), "True");
    assert_eq!(bench.parts.runtime.images().await.unwrap().len(), images - 1, "first the image that nothing uses");
    assert_eq!(bench.running(), 2);
    bench.pass(40).await;
    let large = bench.pod("large").unwrap();
    assert_eq!(large["status"]["reason"], "Evicted", "{large}");
    assert_eq!(bench.running(), 1, "one at a time");

    bench.free_disk(50);
    bench.pass(240).await;
    assert_eq!(bench.disk_pressure(), "True", "who comes back at once would fill it again");
    bench.pass(120).await;
    assert_eq!(bench.disk_pressure(), "False");
    assert_eq!(bench.running(), 1);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_other_files_filled_evicts_no_pod() {
    let mut bench = Bench::start().await;
    bench.api.put(key("database"), writer("database", 4096, None));
    bench.volumes.set_disk(DiskSpace { bytes: 1 << 30, free_bytes: 0, ..DiskSpace::default() });
    bench.pass(120).await;
    assert_eq!(bench.disk_pressure(), "True");
    assert_eq!(bench.line("database"), "Running ready=True restarts=0 running");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_without_memory_evicts_who_has_most_beyond_its_request() {
    let mut bench = Bench::start().await;
    for (name, used, asked) in [("modest", 600, "600Mi"), ("greedy", 500, "10Mi"), ("small", 5, "1Mi")] {
        let env = json!([{ "name": "HOLLOW_MEMORY", "value": (used << 20).to_string() }]);
        let resources = json!({ "requests": { "memory": asked } });
        bench.api.put(key(name), pod(name, json!({ "env": env, "resources": resources }), json!({})));
    }
    bench.pass(60).await;
    assert_eq!((bench.node_condition("MemoryPressure").as_str(), bench.running()), ("False", 3));

    let room = MachineRoom { free_memory: 99 << 20, free_processes: (500, 1000) };
    bench.machine.set_room(room);
    bench.pass(15).await;
    bench.machine.set_room(MachineRoom { free_memory: 1 << 30, ..room });
    bench.pass(60).await;
    let greedy = bench.pod("greedy").unwrap();
    assert_eq!((&greedy["status"]["phase"], &greedy["status"]["reason"]), (&json!("Failed"), &json!("Evicted")));
    let message = "The node was low on resource: memory. The pod was using 500Mi, request is 10Mi. ";
    assert_eq!(greedy["status"]["message"], message);
    assert_eq!((bench.node_condition("MemoryPressure").as_str(), bench.running()), ("True", 2));

    bench.machine.set_room(MachineRoom { free_memory: 1 << 30, free_processes: (49, 1000) });
    bench.pass(15).await;
    assert_eq!(bench.node_condition("PIDPressure"), "True");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn unused_images_are_collected_before_there_is_pressure() {
    let mut bench = Bench::start().await;
    bench.parts.runtime.pull("registry.example/unused:1", None).await.unwrap();
    bench.api.put(key("web"), pod("web", json!({ "image": "registry.example/used:1" }), json!({})));
    for (free, kept) in [(15, true), (14, false)] {
        bench.free_disk(free);
        bench.pass(301).await;
        let has = async |name: &str| bench.parts.runtime.image(name).await.unwrap().is_some();
        assert_eq!((has("registry.example/unused:1").await, has("registry.example/used:1").await), (kept, true));
    }
    assert_eq!(bench.disk_pressure(), "False");
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn images_are_collected_in_the_order_in_which_their_last_pods_left() {
    let mut bench = Bench::start().await;
    let image = |name: &str| format!("registry.example/{name}:1");
    for name in ["a", "b", "c"] {
        bench.api.put(key(name), pod(name, json!({ "image": image(name) }), json!({})));
        bench.pass(5).await;
    }
    for name in ["b", "c", "a"] {
        bench.api.delete(&key(name), 1);
        bench.pass(5).await;
    }
    bench.parts.runtime.pull(&image("never"), None).await.unwrap();
    let order = bench.parts.puller.by_last_use().await.unwrap().into_iter().flat_map(|image| image.references);
    let order = order.filter(|name| name.starts_with("registry.example/"));
    assert_eq!(order.collect::<Vec<_>>(), ["never", "b", "c", "a"].map(image));
    bench.halt().await;
}

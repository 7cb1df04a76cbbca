//! What the read model of a large cluster takes, and rounds of the scheduler on it: 5,000 nodes with 30 pods each. The peer is the
//! same round from a snapshot that keeps no projection, so that all pods are added up anew.
//!
//! `cargo bench --bench read_model`.

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;
use shoal::controllers::scheduler::{BATCH_PODS, Scheduler};
use shoal::kube::object::Object;
use shoal::kube::resource::id;
use shoal::model::{ObjectKey, Revision, Timestamp};
use shoal::plan::{Controller as _, Snapshot};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const NODES: usize = 5_000;
const PODS_PER_NODE: usize = 30;
/// Pods that change between two rounds.
const CHANGES: usize = 100;
/// Rounds of which the median counts.
const ROUNDS: usize = 9;

type Failure = Box<dyn std::error::Error>;

fn main() -> Result<(), Failure> {
    println!("load {}", std::fs::read_to_string("/proc/loadavg")?.trim());
    let mut cluster = Cluster { snapshot: Snapshot::default(), revision: 0 };
    Scheduler.prepare(&mut cluster.snapshot);
    let before = resident()?;
    let mut json = 0;
    for node in 0..NODES {
        json += cluster.put(ObjectKey::new(id::NODES, "", &node_name(node)), node_body(node));
    }
    let pods = NODES * PODS_PER_NODE;
    for nth in 0..pods {
        json += cluster.put(pod_key(nth), pod_body(nth, Some(nth % NODES)));
    }
    cluster.plan(&[pod_key(0)]);
    let taken = resident()?.saturating_sub(before);
    println!("{pods} pods and {NODES} nodes: {} MB resident, of which JSON {} MB", taken >> 20, json >> 20);
    println!("beyond the JSON, projections and indexes counted: {} bytes a pod", taken.saturating_sub(json) / pods);

    let waiting: Vec<ObjectKey> = (pods..pods + BATCH_PODS).map(pod_key).collect();
    for (nth, key) in (pods..).zip(&waiting) {
        cluster.put(key.clone(), pod_body(nth, None));
    }
    let mut anew = Cluster { snapshot: Snapshot::default(), revision: cluster.revision };
    cluster.snapshot.all().for_each(|object| anew.snapshot.put(Arc::clone(object)));
    println!("{:<44} {:>10} {:>10} {:>7}", "a round after 100 pods have changed", "kept ms", "anew ms", "x");
    for (what, keys) in [("one pod", waiting.get(..1).unwrap_or_default()), ("512 pods", &*waiting)] {
        let [kept, anew] = [&mut cluster, &mut anew].map(|cluster| cluster.median_round(keys));
        let ratio = anew.as_secs_f64() / kept.as_secs_f64();
        println!("{what:<44} {:>10.1} {:>10.1} {ratio:>7.1}", ms(kept), ms(anew));
    }
    Ok(())
}

struct Cluster {
    snapshot: Snapshot,
    revision: u64,
}

impl Cluster {
    /// Stores an object; gives the bytes of its JSON.
    fn put(&mut self, key: ObjectKey, body: String) -> usize {
        self.revision += 1;
        let bytes = body.len();
        // As the store keeps it: without room to grow.
        let body = body.into_bytes().into_boxed_slice();
        self.snapshot.put(Arc::new(Object::read(key, Revision(self.revision), body.into())));
        bytes
    }

    fn plan(&self, keys: &[ObjectKey]) {
        let mut rng = ChaCha12Rng::seed_from_u64(1);
        black_box(Scheduler.reconcile_batch(keys, &self.snapshot, Timestamp(1), &mut rng));
    }

    fn median_round(&mut self, keys: &[ObjectKey]) -> Duration {
        let mut times: Vec<Duration> = (0..ROUNDS).map(|round| self.round(round, keys)).collect();
        times.sort_unstable();
        times.get(ROUNDS / 2).copied().unwrap_or_default()
    }

    fn round(&mut self, round: usize, keys: &[ObjectKey]) -> Duration {
        for nth in (round * CHANGES..).take(CHANGES) {
            self.put(pod_key(nth), pod_body(nth, Some(nth % NODES)));
        }
        let begun = Instant::now();
        self.plan(keys);
        begun.elapsed()
    }
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

fn resident() -> Result<usize, Failure> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or("no VmRSS")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<usize>()? * 1024)
}

fn node_name(node: usize) -> String {
    format!("node-{node:04}")
}

fn node_body(node: usize) -> String {
    let room = r#"{"cpu":"64","memory":"256Gi","pods":"110"}"#;
    let name = node_name(node);
    format!(
        r#"{{"apiVersion":"v1","kind":"Node","metadata":{{"name":"{name}","uid":"{name}","labels":{{"kubernetes.io/hostname":"{name}","topology.kubernetes.io/zone":"z{}"}}}},"spec":{{}},"status":{{"allocatable":{room},"capacity":{room}}}}}"#,
        node % 3
    )
}

fn pod_key(nth: usize) -> ObjectKey {
    ObjectKey::new(id::PODS, "default", &format!("pod-{nth:06}"))
}

/// As large as those of the other benches.
fn pod_body(nth: usize, node: Option<usize>) -> String {
    let env: Vec<String> = (0..50)
        .map(|i| {
            format!(
                r#"{{"name":"SETTING_NUMBER_{i}","value":"a value of the usual length, number {i}, for the bench"}}"#
            )
        })
        .collect();
    let bound = node.map(|node| format!(r#""nodeName":"{}","#, node_name(node))).unwrap_or_default();
    format!(
        r#"{{"apiVersion":"v1","kind":"Pod","metadata":{{"name":"pod-{nth:06}","namespace":"default","uid":"00000000-0000-0000-0000-{nth:012}","labels":{{"app":"bench"}},"ownerReferences":[{{"apiVersion":"apps/v1","kind":"ReplicaSet","name":"set-{set}","uid":"set-{set}","controller":true}}]}},"spec":{{{bound}"containers":[{{"name":"c","image":"shoal.local/toolbox:latest","resources":{{"requests":{{"cpu":"10m","memory":"16Mi"}}}},"env":[{}]}}]}},"status":{{"phase":"{}"}}}}"#,
        env.join(","),
        if node.is_some() { "Running" } else { "Pending" },
        set = nth / 10,
    )
}

//! A user who creates and deletes pods, claims, slices and a taint rule, and who terminates pods in place of their nodes.

use futures::future::join_all;
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use serde_json::{Value, json};

use super::objects::{self, EXTENDED_RESOURCE, NODES, PODS, RESOURCE_API, SHARED_CLAIMS, TEMPLATES};
use crate::client::Client;
use crate::trace::Trace;
use crate::workload::pause;
use shoal_kube::json::{list, text};
use shoal_world::entropy::Rng;

/// More pods than the devices suffice for. The names are reused, so that a reservation can outlive its pod's uid.
const POD_NAMES: u32 = 24;

/// Works until the node dies.
pub(super) async fn work(client: &Client, trace: &Trace, mut rng: Rng) {
    create_missing(client).await;
    loop {
        let done = change(client, &mut rng).await;
        trace.note(format!("the user {done}"));
        pause(&mut rng, 1_500).await;
    }
}

/// Creates the objects that do not exist.
pub(super) async fn create_missing(client: &Client) {
    let all = objects::all();
    join_all(all.iter().map(|(path, body)| client.post(path, body.clone()))).await;
}

/// Removes the DeviceTaintRule. With an effect, creates a new one for the GPUs of the first node.
pub(super) async fn set_taint_rule(client: &Client, effect: Option<&str>) {
    let rules = format!("{RESOURCE_API}/devicetaintrules");
    client.delete(&format!("{rules}/repair"), Value::Null).await;
    if let Some(effect) = effect {
        let spec = json!({ "deviceSelector": { "pool": NODES[0] }, "taint": { "key": "repair", "effect": effect } });
        client.post(&rules, json!({ "metadata": { "name": "repair" }, "spec": spec })).await;
    }
}

/// Completes or removes up to `limit` scheduled pods, and returns their number.
pub(super) async fn terminate_scheduled(client: &Client, rng: &mut Rng, limit: usize) -> usize {
    let pods = client.get(&format!("{PODS}?fieldSelector=spec.nodeName!=,status.phase=Pending")).await;
    let mut names: Vec<_> = list(&pods.body, "/items").iter().map(|pod| text(pod, "/metadata/name")).collect();
    names.shuffle(rng);
    names.truncate(limit);
    let requests = names.iter().map(|name| terminate(client, name, rng.random_bool(0.3)));
    join_all(requests).await.len()
}

async fn terminate(client: &Client, name: &str, is_completed: bool) {
    if is_completed {
        client.patch(&format!("{PODS}/{name}/status"), json!({ "status": { "phase": "Succeeded" } })).await;
    } else {
        client.delete(&format!("{PODS}/{name}?gracePeriodSeconds=0"), Value::Null).await;
    }
}

async fn change(client: &Client, rng: &mut Rng) -> &'static str {
    match rng.random_range(0..20) {
        0..8 => {
            create_pods(client, rng).await;
            "has created pods"
        }
        8..13 => {
            terminate_scheduled(client, rng, 3).await;
            "has terminated pods"
        }
        13 | 14 => {
            client.delete(&format!("{PODS}/pod-{}", rng.random_range(0..POD_NAMES)), Value::Null).await;
            client.delete(&format!("{PODS}?fieldSelector=status.phase=Succeeded"), Value::Null).await;
            "has deleted pods"
        }
        15 => {
            let path = match rng.random_range(0..4) {
                0 => "resourceslices/n1",
                1 => "resourceslices/card-counters",
                _ => "namespaces/default/resourceclaims/shared-0",
            };
            client.delete(&format!("{RESOURCE_API}/{path}"), Value::Null).await;
            "has deleted a slice or a claim"
        }
        16 => {
            set_taint_rule(client, ["NoSchedule", "NoExecute"].get(rng.random_range(0..3)).copied()).await;
            "has changed the taint rule"
        }
        _ => {
            create_missing(client).await;
            "has created the missing objects"
        }
    }
}

/// The requests overlap, so that one round of the scheduler runs while the writes of another are in flight.
async fn create_pods(client: &Client, rng: &mut Rng) {
    let all: Vec<_> = TEMPLATES.into_iter().chain(SHARED_CLAIMS).chain([EXTENDED_RESOURCE]).collect();
    let requests = (0..rng.random_range(1..=5)).map(|_| {
        let count = rng.random_range(1..=2);
        let needs: Vec<_> = all.sample(rng, count).copied().collect();
        let pod = objects::pod(&format!("pod-{}", rng.random_range(0..POD_NAMES)), &needs);
        let delay = std::time::Duration::from_millis(rng.random_range(0..3) * 300);
        async move {
            tokio::time::sleep(delay).await;
            client.post(PODS, pod).await
        }
    });
    join_all(requests).await;
}

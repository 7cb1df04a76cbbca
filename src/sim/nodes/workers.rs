//! Workers: a user who keeps changing what they must see, and the comparison of their copies with the leader's store.
//!
//! INV-F1 copies-are-exact: at its revision a copy has exactly what is in its worker's scope, computed here from all objects;
//! and its directories say of every node and of other nodes' pods what their objects do.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;
use serde_json::{Value, json};

use super::users::NAMESPACE;
use crate::client::Client;
use crate::cluster::fleet::Fleet;
use crate::cluster::site::Site;
use crate::cluster::workload::Shared;
use crate::mesh::net::Slot;
use crate::reached;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Scope};
use shoal_plan::cluster::directory::NodeEntry;
use shoal_plan::cluster::worker_scope::{audience, named, namesakes};
use shoal_plan::net::policies::peers::PeerPod;
use shoal_store::Record;
use shoal_view::Stored as _;
use shoal_world::entropy::Rng;

/// Time between two comparisons, each of one worker.
const COMPARE_EVERY_MS: u128 = 250;
/// The names of the Secrets and Services that are created and deleted.
const NAMES: [&str; 3] = ["x0", "x1", "x2"];

type Objects = BTreeMap<ObjectKey, Vec<u8>>;
type PeerPods = BTreeMap<ObjectKey, PeerPod>;

/// Every other worker takes Node and Pod objects, as one of the previous release does.
pub fn takes_directory(slot: Slot) -> bool {
    slot % 2 == 1
}

/// Makes and deletes Secrets, Services and a policy, and lets pods name other Secrets, until there is quiet.
pub async fn work(client: Client, shared: Shared, mut rng: Rng) {
    // The pods name Secrets from the start, so that a worker has some to lose while it is cut off.
    while !shared.is_quiet() && !name_secrets(&client, &NAMES).await {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    while !shared.is_quiet() {
        let name = NAMES[rng.random_range(0..NAMES.len())];
        let (group, resource, name, spec) = match rng.random_range(0..10) {
            0 => ("apis/networking.k8s.io", "networkpolicies", "only", json!({ "podSelector": {} })),
            1..3 => ("api", "services", name, json!({ "selector": { "app": "web" }, "ports": [{ "port": 80 }] })),
            3 => {
                name_secrets(&client, &[name]).await;
                continue;
            }
            // Without waiting for their nodes, which may be cut off.
            4 => {
                let pods = format!("/api/v1/namespaces/{NAMESPACE}/pods?labelSelector=app%3Dweb");
                client.delete(&pods, json!({ "gracePeriodSeconds": 0 })).await;
                continue;
            }
            _ => ("api", "secrets", name, Value::Null),
        };
        let path = format!("/{group}/v1/namespaces/{NAMESPACE}/{resource}");
        if client.post(&path, json!({ "metadata": { "name": name }, "spec": spec })).await.code == 409 {
            client.delete(&format!("{path}/{name}"), Value::Null).await;
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(1_000..8_000))).await;
    }
}

/// Sets the Secrets that the Deployment's pods name. Returns whether that succeeded.
async fn name_secrets(client: &Client, names: &[&str]) -> bool {
    let secrets: Vec<Value> = names.iter().map(|name| json!({ "name": name })).collect();
    let patch = json!({ "spec": { "template": { "spec": { "imagePullSecrets": secrets } } } });
    client.patch(&format!("/apis/apps/v1/namespaces/{NAMESPACE}/deployments/web"), patch).await.code == 200
}

/// Compares the copy of the worker whose turn it is, where the leader still has its revision.
///
/// # Errors
/// The breach.
pub fn compare(fleet: &Fleet) -> Result<(), String> {
    let now = fleet.hand.at().as_millis();
    let turn = usize::try_from(now / COMPARE_EVERY_MS).unwrap_or(0) % fleet.workers.len().max(1);
    let slot = fleet.workers.iter().nth(turn).filter(|_| now.is_multiple_of(COMPARE_EVERY_MS));
    let breach = slot.and_then(|slot| difference(fleet, fleet.sites.get(*slot)?, false));
    breach.map_or(Ok(()), |what| Err(format!("INV-F1 copies-are-exact: {what}")))
}

/// What workers lack of the newest revision.
pub fn unsettled(fleet: &Fleet) -> Vec<String> {
    fleet.workers.iter().filter_map(|slot| difference(fleet, fleet.sites.get(*slot)?, true)).collect()
}

/// Only while it follows a replica: on the disk the directory may be ahead of the copy.
fn wrong_entry(site: &Site, all: &[Arc<Record>], peers: &PeerPods) -> Option<String> {
    let follower = site.process.as_ref()?.view.follower().filter(|one| one.following().is_some())?;
    let sent = follower.directory()?.sent();
    let pods = sent.pods.all().map(|(namespace, name, pod)| (ObjectKey::new(id::PODS, namespace, name), pod.clone()));
    let pods: PeerPods = pods.collect_tree();
    if let Some(key) = pods.keys().chain(peers.keys()).find(|key| pods.get(key) != peers.get(key)) {
        return Some(format!("{} lists {key} as {:?}, not {:?}", site.name, pods.get(key), peers.get(key)));
    }
    let has = sent.nodes.unwrap_or_default();
    let nodes = all.iter().filter(|record| record.key.is(id::NODES));
    let needs: BTreeMap<_, _> = nodes.map(|node| (&node.key.name, NodeEntry::of(&node.object()))).collect_tree();
    let mut names = has.all().map(|(name, _)| name).chain(needs.keys().copied());
    let name = names.find(|name| has.get(name).map(|entry| &**entry) != needs.get(name))?;
    Some(format!("{} has node {name} as {:?}, not {:?}", site.name, has.get(name), needs.get(name)))
}

fn difference(fleet: &Fleet, site: &Site, newest: bool) -> Option<String> {
    let copy = site.store()?.list(&Scope::ALL, None, None, 0).ok()?;
    let all = fleet.leader()?.list(&Scope::ALL, (!newest).then_some(copy.revision), None, 0).ok()?;
    let (has, (needs, peers)) = (objects(&copy.records), scope(&objects(&all.records), site));
    if has.keys().any(|key| key.is(id::SECRETS)) {
        fleet.shared.met(reached::COPIES, site.slot);
    }
    let Some(key) = has.keys().chain(needs.keys()).find(|key| has.get(key) != needs.get(key)) else {
        return wrong_entry(site, &all.records, &peers);
    };
    let [has, needs] = [&has, &needs].map(|all| all.get(key).map(|value| String::from_utf8_lossy(value)));
    Some(format!("at {} {} has {key} as {has:?}, not {needs:?}", all.revision, site.name))
}

fn objects(records: &[Arc<Record>]) -> Objects {
    records.iter().map(|record| (record.key.clone(), record.value.to_vec())).collect_tree()
}

/// What its copy should have, and its directory of pods.
fn scope(all: &Objects, site: &Site) -> (Objects, PeerPods) {
    let (node, is_listed) = (&*site.name.0, |key: &ObjectKey| takes_directory(site.slot) && key.is(id::NODES));
    let has_policies = all.keys().any(|key| key.is(id::NETWORK_POLICIES));
    let (mut shared, mut own, mut open) = (Objects::new(), Objects::new(), namesakes(node).to_vec());
    for (key, value) in all {
        let audience = audience(key, value);
        let shown = audience.shared.filter(|shown| has_policies || !key.is(id::PODS) || shown.is_empty());
        shared.extend(shown.filter(|_| !is_listed(key)).map(|shown| (key.clone(), shown)));
        open.extend(audience.node.filter(|on| on == node).map(|_| key.clone()));
    }
    while let Some(key) = open.pop() {
        if let Some(value) = all.get(&key).filter(|_| !own.contains_key(&key)) {
            open.extend(named(&key, value));
            own.insert(key, value.clone());
        }
    }
    let others =
        shared.iter().filter(|(key, _)| takes_directory(site.slot) && key.is(id::PODS) && !own.contains_key(key));
    let peers: PeerPods =
        others.filter_map(|(key, json)| Some((key.clone(), PeerPod::from_json(json)?))).collect_tree();
    (shared.into_iter().filter(|(key, _)| !peers.contains_key(key)).chain(own).collect_tree(), peers)
}

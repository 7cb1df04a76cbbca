//! Whether a node may join under a name, and what the cluster then knows of it: its Node object is the register.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Pod};
use rand::Rng;
use serde_json::{Value, json};

use super::cloud::CloudProvider;
use super::registration::{first_spec, initial};
use super::roles::labels;
use super::taints::first_taints;
use crate::{Command, Snapshot, readiness};
use shoal_kube::json::list;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::authority::Fingerprint;
use shoal_model::{Cidr, CollectTree as _, ObjectKey, Revision, Timestamp};

/// Annotation of a Node: its number in the replicated log; 0 of a worker.
pub const REPLICA: &str = "shoal.dev/replica";
/// Annotation of a Node: the fingerprint of the key of its newest certificate, and when that was made (RFC 3339).
pub const KEY: &str = "shoal.dev/key";
/// Annotation of a Node: when its machine joined under this name (RFC 3339).
pub const JOINED: &str = "shoal.dev/joined";
/// Most nodes of a cluster.
pub const MAX_NODES: usize = 10_000;
/// Random bits of a replica's number, below its time in milliseconds.
const RANDOM_BITS: u32 = 20;

/// What the register has of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Registered {
    /// Its number in the replicated log, where it has one.
    pub replica: Option<u64>,
    /// The key of its newest certificate, and when that was made.
    pub key: Option<(Fingerprint, Timestamp)>,
    /// Addresses of its pods; empty where none are given yet.
    pub pod_cidr: String,
    /// The version of its object, where that cannot be decoded: it is written anew.
    pub unreadable: Option<Revision>,
}

/// A number for a replica that no other ever had: the milliseconds since 1970, then random bits. Older replicas have lower
/// ones, so that standbys stay those that they are when nodes join.
pub fn replica_number(now: Timestamp, rng: &mut dyn Rng) -> u64 {
    let millis = u64::try_from(now.0 / 1_000).unwrap_or(0);
    (millis << RANDOM_BITS | u64::from(rng.next_u32() >> (u32::BITS - RANDOM_BITS))).max(2)
}

/// Notes the key of a node's newest certificate.
pub fn note_key(name: &str, key: Fingerprint, now: Timestamp) -> Command {
    annotate(name, json!({ KEY: format!("{key} {}", now.rfc3339_micro()) }))
}

/// Notes that a machine has joined under a name: what was bound to the name before was another's.
pub fn note_join(name: &str, key: Fingerprint, now: Timestamp) -> Command {
    annotate(name, json!({ KEY: format!("{key} {}", now.rfc3339_micro()), JOINED: now.rfc3339_micro() }))
}

fn annotate(name: &str, annotations: Value) -> Command {
    crate::write::annotations_at(ObjectKey::new(id::NODES, "", name), None, annotations)
}

/// When the machine joined that `node` stands for, where it was bound to `pod` before: the pod ran on another machine of that
/// name, and does not run on this one. `None` where it is the node's own, or that cannot be told.
pub fn joined_after(pod: &Object, node: &Object) -> Option<Timestamp> {
    let joined = Timestamp::parse(node.meta.annotations.as_ref()?.get(JOINED)?)?;
    let second = |at: Timestamp| at.0 / 1_000_000;
    let created = Timestamp::from(pod.meta.creation_timestamp.as_ref()?.0);
    if second(created) >= second(joined) {
        return None;
    }
    let view = pod.view::<Pod>().ok()?;
    let bound = readiness::condition(&view, "PodScheduled").and_then(|said| said.last_transition_time.as_ref());
    // Objects tell whole seconds.
    (second(bound.map_or(created, |at| Timestamp::from(at.0))) < second(joined)).then_some(joined)
}

fn read_key(text: &str) -> Option<(Fingerprint, Timestamp)> {
    let (key, since) = text.split_once(' ')?;
    Some((key.parse().ok()?, Timestamp::parse(since)?))
}

/// What the register has under a name.
pub fn registered(snapshot: &Snapshot, name: &str) -> Option<Registered> {
    let object = snapshot.get(&ObjectKey::new(id::NODES, "", name))?;
    let annotation = |name| object.meta.annotations.as_ref().and_then(|all| all.get(name));
    Some(Registered {
        replica: annotation(REPLICA).and_then(|number| number.parse().ok()),
        key: annotation(KEY).and_then(|text| read_key(text)),
        pod_cidr: pod_cidr(object).unwrap_or_default(),
        unreadable: Some(object.revision).filter(|_| !object.is_readable()),
    })
}

/// Ranges of a node's pods, with a comma between; of an object that cannot be decoded too, as long as it is JSON.
pub fn pod_cidr(node: &Object) -> Option<String> {
    let (one, all): (_, Option<Vec<String>>) = match node.view::<Node>() {
        Ok(node) => node.spec.as_ref().map(|spec| (spec.pod_cidr.clone(), spec.pod_cidrs.clone()))?,
        Err(_) => {
            let node = node.value().ok()?;
            let all = node.pointer("/spec/podCIDRs").and_then(|all| serde_json::from_value(all.clone()).ok());
            (node.pointer("/spec/podCIDR")?.as_str().map(str::to_owned), all)
        }
    };
    all.filter(|all| !all.is_empty()).map(|all| all.join(",")).or(one)
}

/// Addresses of pods that nodes of the register have. Where a Node object is not even JSON, gossip knows them while the
/// node lives.
pub fn taken(snapshot: &Snapshot) -> BTreeSet<Cidr> {
    snapshot.nodes().all().flat_map(|(_, node)| node.pod_cidrs).flatten().collect_tree()
}

/// How many nodes the register has.
pub fn count(snapshot: &Snapshot) -> usize {
    snapshot.nodes().count()
}

/// Writes a node into the register: its object is made, tainted as not ready, or told its new number. The node fills in the rest.
pub fn register(
    name: &str,
    known: Option<&Registered>,
    replica: u64,
    pod_cidr: &str,
    cloud: CloudProvider,
    now: Timestamp,
) -> Command {
    let annotations = json!({ REPLICA: replica.to_string() });
    let key = ObjectKey::new(id::NODES, "", name);
    if known.is_some_and(|known| known.unreadable.is_none()) {
        return annotate(name, annotations);
    }
    let mut spec = first_spec(pod_cidr, cloud);
    let taints = list(&spec, "/taints").iter().cloned().chain(first_taints(now)).collect();
    crate::write::set(&mut spec, "taints", taints);
    let mut body = json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": { "name": name, "annotations": annotations, "labels": { "kubernetes.io/hostname": name } },
        "spec": spec,
    });
    labels::add(&mut body, if replica == 0 { labels::WORKER } else { labels::CONTROL_PLANE });
    match known.and_then(|known| known.unreadable) {
        Some(revision) => Command::Update { key, subresource: None, revision, body },
        None => Command::Create { resource: id::NODES, namespace: String::new(), body },
    }
}

/// `command` and the `notes` that follow it, which set labels, annotations and taints of the same Node, as one write.
pub fn with_notes(command: Command, notes: &[Command]) -> Command {
    let mut command = match command {
        // An apply sets no labels.
        Command::Apply { key, subresource, body, .. } if !notes.is_empty() => Command::Patch { key, subresource, body },
        other => other,
    };
    let (Command::Create { body, .. } | Command::Update { body, .. } | Command::Patch { body, .. }) = &mut command
    else {
        return command;
    };
    for note in notes {
        let (Command::Patch { body: note, .. } | Command::Apply { body: note, .. }) = note else { continue };
        initial::add_taints(body, list(note, "/spec/taints").iter().cloned());
        for part in ["labels", "annotations"] {
            let entries = note.get("metadata").and_then(|metadata| metadata.get(part)?.as_object());
            for (name, value) in entries.into_iter().flatten() {
                crate::write::set_at(body, &["metadata", part, name], value.clone());
            }
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rand::SeedableRng as _;

    use super::*;

    fn put(snapshot: &mut Snapshot, body: &Value) {
        let key = ObjectKey::new(id::NODES, "", body["metadata"]["name"].as_str().unwrap());
        let mut body = body.clone();
        body["metadata"]["uid"] = body["metadata"]["name"].clone();
        let bytes = serde_json::to_vec(&body).unwrap().into();
        snapshot.put(Arc::new(Object::new(key, Revision(1), bytes).unwrap()));
    }

    #[test]
    fn older_replicas_have_lower_numbers_and_none_has_anothers() {
        let mut rng = rand_chacha::ChaCha12Rng::seed_from_u64(1);
        let numbers: Vec<u64> =
            (0..200).map(|at| replica_number(Timestamp(1_700_000_000_000_000 + at / 2 * 1_000), &mut rng)).collect();
        assert!(numbers.windows(3).all(|three| three[0] < three[2]));
        assert_eq!(numbers.iter().collect::<BTreeSet<_>>().len(), numbers.len());
        assert_eq!(replica_number(Timestamp(-5), &mut rng) >> RANDOM_BITS, 0);
    }

    #[test]
    fn a_registered_node_is_found_again_with_its_number_and_addresses() {
        let mut snapshot = Snapshot::default();
        assert_eq!(registered(&snapshot, "b"), None);
        let Command::Create { body, .. } =
            register("b", None, 77, "10.244.1.0/24", CloudProvider::BuiltIn, Timestamp(0))
        else {
            panic!("not a new node")
        };
        put(&mut snapshot, &body);
        let known = registered(&snapshot, "b").unwrap();
        assert_eq!(known, Registered { replica: Some(77), pod_cidr: "10.244.1.0/24".into(), ..Registered::default() });
        assert_eq!(taken(&snapshot), BTreeSet::from(["10.244.1.0/24".parse().unwrap()]));
        let Command::Apply { body, .. } =
            register("b", Some(&known), 78, &known.pod_cidr, CloudProvider::BuiltIn, Timestamp(0))
        else {
            panic!("not known")
        };
        assert_eq!(body["metadata"]["annotations"][REPLICA], "78");
    }

    #[test]
    fn a_pod_that_was_bound_before_its_node_joined_ran_on_another_machine() {
        let (mut snapshot, key) = (Snapshot::default(), Fingerprint([7; 32]));
        let joined = Timestamp::parse("2026-01-02T03:04:05.900000Z").unwrap();
        let Command::Apply { body, .. } = note_join("b", key, joined) else { panic!("not a note") };
        put(&mut snapshot, &json!({ "metadata": { "name": "b", "annotations": body["metadata"]["annotations"] } }));
        assert_eq!(registered(&snapshot, "b").unwrap().key, Some((key, joined)));
        let node = snapshot.get(&ObjectKey::new(id::NODES, "", "b")).unwrap().clone();
        let pod = |created: &str, bound: Option<&str>| {
            let said = bound.map(|at| json!([{ "type": "PodScheduled", "status": "True", "lastTransitionTime": at }]));
            let body = json!({ "metadata": { "name": "p", "uid": "u", "creationTimestamp": created },
                               "spec": { "containers": [] }, "status": { "conditions": said } });
            let bytes = serde_json::to_vec(&body).unwrap().into();
            Object::new(ObjectKey::new(id::PODS, "default", "p"), Revision(1), bytes).unwrap()
        };
        let (before, same, after) = ("2026-01-02T03:04:04Z", "2026-01-02T03:04:05Z", "2026-01-02T03:04:06Z");
        assert_eq!(joined_after(&pod(before, None), &node), Some(joined));
        assert_eq!(joined_after(&pod(before, Some(before)), &node), Some(joined));
        assert_eq!(joined_after(&pod(before, Some(after)), &node), None);
        assert_eq!(joined_after(&pod(same, None), &node), None);
    }

    #[test]
    fn a_join_is_one_write_that_has_all_its_notes() {
        let (mut snapshot, key, now) = (Snapshot::default(), Fingerprint([7; 32]), Timestamp(1_000_000));
        let notes = [crate::cluster::roles::note_join("b", "z", false), note_join("b", key, now)];
        let made = with_notes(register("b", None, 0, "10.244.1.0/24", CloudProvider::BuiltIn, Timestamp(0)), &notes);
        let Command::Create { body, .. } = made else { panic!("not a new node") };
        put(&mut snapshot, &body);
        let known = registered(&snapshot, "b").unwrap();
        assert_eq!((known.replica, known.key), (Some(0), Some((key, now))));
        let expected = json!({ "kubernetes.io/hostname": "b", "shoal.dev/control": "false", labels::WORKER: "true" });
        assert_eq!(body["metadata"]["labels"], expected);
        assert_eq!(list(&body, "/spec/taints").len(), 2);
    }

    #[test]
    fn a_number_that_is_none_is_no_number() {
        let mut snapshot = Snapshot::default();
        put(&mut snapshot, &json!({ "metadata": { "name": "b", "annotations": { REPLICA: "seven" } } }));
        assert_eq!(registered(&snapshot, "b").unwrap().replica, None);
    }

    #[test]
    fn a_node_whose_object_cannot_be_read_is_written_anew_and_keeps_its_addresses() {
        let key = ObjectKey::new(id::NODES, "", "b");
        for (bytes, pod_cidr) in [
            (r#"{"metadata":{"creationTimestamp":""},"spec":{"podCIDR":"10.244.1.0/24"}}"#, "10.244.1.0/24"),
            ("{", ""),
        ] {
            let mut snapshot = Snapshot::default();
            snapshot.put(Arc::new(Object::read(key.clone(), Revision(9), bytes.into())));
            let known = registered(&snapshot, "b").unwrap();
            assert_eq!((known.pod_cidr.as_str(), known.unreadable), (pod_cidr, Some(Revision(9))));
            assert_eq!(taken(&snapshot).contains(&"10.244.1.0/24".parse().unwrap()), !pod_cidr.is_empty());
            let anew = register("b", Some(&known), 78, "10.244.2.0/24", CloudProvider::BuiltIn, Timestamp(0));
            assert!(matches!(anew, Command::Update { revision: Revision(9), .. }), "{anew:?}");
        }
    }
}

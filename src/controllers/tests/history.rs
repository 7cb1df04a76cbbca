//! Random histories of a cluster: what is kept up to date by changes is what is made of all objects at once, and whoever holds a
//! copy sees none of it.

use std::fmt::Debug;

use rand::{RngExt as _, SeedableRng};

use super::*;
use shoal_plan::Projection;
use shoal_plan::flow::{FlowRequest, Flows};
use shoal_plan::net::services::Services;
use shoal_plan::quota::QuotaUsage;
use shoal_plan::rights::{Access, Rights};

/// Changes in a history.
const CHANGES: u64 = 1500;
const NODES: [&str; 3] = ["n0", "n1", "n2"];

/// The contract of a projection of pods. `look` shows all that is in it.
pub(crate) fn holds<P: Projection, T: PartialEq + Debug>(look: impl Fn(&P, &Snapshot) -> T) {
    holds_through(change, look);
}

/// The same for objects that `draw` makes, with their resource: each is stored, removed, or made unreadable.
fn holds_of<P: Projection>(draw: fn(&mut ChaCha12Rng) -> (ResourceId, Value), look: impl Fn(&P) -> Vec<String>) {
    let change = |snapshot: &mut Snapshot, at: u64, rng: &mut ChaCha12Rng| {
        let (resource, mut body) = draw(rng);
        body["metadata"]["uid"] = format!("uid-{at}").into();
        let text = |pointer: &str| shoal_kube::json::text(&body, pointer);
        let key = ObjectKey::new(resource, text("/metadata/namespace"), text("/metadata/name"));
        store(snapshot, key, at, &body, rng);
    };
    let most = std::cell::Cell::new(0);
    holds_through(change, |projection: &P, _| {
        let seen = look(projection);
        most.set(most.get().max(seen.len()));
        seen
    });
    assert!(most.get() > 3, "the history fills it");
}

fn holds_through<P: Projection, T: PartialEq + Debug>(
    change: impl Fn(&mut Snapshot, u64, &mut ChaCha12Rng),
    look: impl Fn(&P, &Snapshot) -> T,
) {
    let look = |snapshot: &Snapshot| look(&snapshot.projection(), snapshot);
    let mut rng = ChaCha12Rng::seed_from_u64(10);
    let mut kept = Snapshot::default();
    kept.keep::<P>();
    for name in NODES {
        let body = node(name, "1", "1Gi", 9).to_string();
        kept.put(Arc::new(Object::read(ObjectKey::new(id::NODES, "", name), Revision(0), body.into())));
    }
    for at in 1..=CHANGES {
        let before = kept.clone();
        let seen = look(&before);
        change(&mut kept, at, &mut rng);
        assert_eq!(look(&before), seen, "a copy has changed at {at}");
        assert_eq!(look(&kept), look(&made_at_once(&kept)), "at {at}");
    }
}

fn made_at_once(snapshot: &Snapshot) -> Snapshot {
    let mut fresh = Snapshot::default();
    snapshot.all().for_each(|object| fresh.put(Arc::clone(object)));
    fresh
}

/// A pod that comes, moves, ends, goes, or cannot be read.
fn change(snapshot: &mut Snapshot, at: u64, rng: &mut ChaCha12Rng) {
    let namespace = ["a", "b"][rng.random_range(0..2)];
    let key = ObjectKey::new(id::PODS, namespace, &format!("p{}", rng.random_range(0..12)));
    let cpu = ["100m", "1", "much"][rng.random_range(0..3)];
    let phase = ["Pending", "Running", "Succeeded"][rng.random_range(0..3)];
    let mut body = json!({
        "metadata": { "name": &*key.name, "namespace": namespace, "uid": format!("uid-{at}"), "ownerReferences": [
            { "apiVersion": "v1", "kind": "X", "name": "x", "uid": format!("o{}", at % 3), "controller": at.is_multiple_of(2) },
        ] },
        "spec": { "containers": [{ "name": "c", "resources": { "requests": { "cpu": cpu } } }] },
        "status": { "phase": phase },
    });
    if rng.random_bool(0.8) {
        body["spec"]["nodeName"] = NODES[rng.random_range(0..3)].into();
    }
    store(snapshot, key, at, &body, rng);
}

fn store(snapshot: &mut Snapshot, key: ObjectKey, at: u64, body: &Value, rng: &mut ChaCha12Rng) {
    match rng.random_range(0..10) {
        0..=2 => drop(snapshot.remove(&key)),
        3 => snapshot.put(Arc::new(Object::read(key, Revision(at), "{".into()))),
        _ => snapshot.put(Arc::new(Object::read(key, Revision(at), body.to_string().into()))),
    }
}

#[test]
fn every_index_of_a_snapshot_is_what_it_would_be_if_it_were_made_now() {
    let mut rng = ChaCha12Rng::seed_from_u64(11);
    let mut snapshot = Snapshot::default();
    let mut most = Vec::new();
    for at in 1..=CHANGES {
        change(&mut snapshot, at, &mut rng);
        let lists = shown(&snapshot);
        assert_eq!(lists, shown(&made_at_once(&snapshot)), "at {at}");
        most.resize(lists.len(), 0);
        most.iter_mut().zip(&lists).for_each(|(most, list)| *most = list.len().max(*most));
    }
    assert!(most.iter().all(|most| *most > 1), "a history that fills every list: {most:?}");
}

fn keys<'s>(objects: impl Iterator<Item = &'s Arc<Object>>) -> Vec<ObjectKey> {
    objects.map(|object| object.key.clone()).collect()
}

/// What lists and indexes give.
fn shown(snapshot: &Snapshot) -> Vec<Vec<ObjectKey>> {
    let mut all = vec![
        keys(snapshot.list(id::PODS, None)),
        keys(snapshot.list(id::PODS, Some("b"))),
        keys(snapshot.unreadable()),
        keys(snapshot.unbound_pods()),
        keys(snapshot.uncontrolled(id::PODS, "a")),
        keys(snapshot.in_namespace("a")),
    ];
    all.extend(NODES.map(|node| keys(snapshot.pods_on(node))));
    all.extend(["o0", "o1", "o2"].map(|owner| keys(snapshot.owned_by(owner))));
    all
}

fn one_of<const N: usize, T: Copy>(all: [T; N], rng: &mut ChaCha12Rng) -> T {
    all[rng.random_range(0..N)]
}

#[test]
fn rights_kept_by_changes_are_those_of_all_roles_and_bindings() {
    let draw = |rng: &mut ChaCha12Rng| {
        let resource = one_of([id::ROLES, id::ROLE_BINDINGS, id::CLUSTER_ROLES, id::CLUSTER_ROLE_BINDINGS], rng);
        let namespace = if resource.plural.starts_with("cluster") { "" } else { one_of(["a", "b"], rng) };
        let mut body = json!({ "metadata": { "name": one_of(["x", "y"], rng), "namespace": namespace } });
        if resource.plural.ends_with("roles") {
            body["rules"] = json!([{ "verbs": [one_of(["get", "list", "watch"], rng)] }]);
        } else {
            let (kind, name) = (one_of(["Role", "ClusterRole"], rng), one_of(["x", "y"], rng));
            body["roleRef"] = json!({ "apiGroup": "", "kind": kind, "name": name });
            let subject = |_| json!({ "kind": one_of(["User", "Group"], rng), "name": one_of(["m", "n"], rng) });
            body["subjects"] = (0..2).map(subject).collect();
        }
        (resource, body)
    };
    holds_of(draw, |rights: &Rights| {
        let asked = ["m", "n"].into_iter().flat_map(|name| ["", "a", "b"].map(|namespace| (name, namespace)));
        let rules = |(name, namespace): (&'static str, &'static str)| {
            let all = rights.rules(name, [name].into_iter(), namespace);
            all.map(move |rule| format!("{name} {namespace} {:?}", rule.verbs))
        };
        asked.flat_map(rules).collect()
    });
}

#[test]
fn usage_kept_by_changes_is_that_of_all_objects_of_namespaces_with_a_quota() {
    let draw = |rng: &mut ChaCha12Rng| {
        let resource = one_of([id::PODS, id::PODS, id::CONFIG_MAPS, id::RESOURCE_QUOTAS], rng);
        let metadata = json!({ "name": one_of(["x", "y"], rng), "namespace": one_of(["a", "b"], rng) });
        let container = json!({ "name": "c", "resources": { "requests": { "cpu": one_of(["100m", "1"], rng) } } });
        let spec = json!({ "priorityClassName": one_of(["", "high"], rng), "containers": [container] });
        let status = json!({ "phase": one_of(["Running", "Failed"], rng) });
        (resource, json!({ "metadata": metadata, "spec": spec, "status": status }))
    };
    holds_of(draw, |usage: &QuotaUsage| {
        let quotas = [json!({}), json!({ "spec": { "scopes": ["PriorityClass"] } })];
        let asked = ["a", "b"].into_iter().flat_map(|namespace| quotas.iter().map(move |quota| (namespace, quota)));
        let parts = |(namespace, quota)| {
            usage.counted_by(namespace, quota).map(move |part| format!("{namespace} {quota} {part:?}"))
        };
        asked.flat_map(parts).collect()
    });
}

#[test]
fn the_order_of_nodes_kept_by_changes_is_that_of_all_nodes() {
    let draw = |rng: &mut ChaCha12Rng| {
        let metadata = json!({
            "name": one_of(["v", "w", "x", "y", "z"], rng),
            "creationTimestamp": one_of(["2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z"], rng),
            "annotations": { "shoal.dev/replica": one_of(["0", "7"], rng) },
            "labels": { "shoal.dev/control": one_of(["true", "false"], rng) },
        });
        (id::NODES, json!({ "metadata": metadata }))
    };
    holds_of(draw, |order: &shoal_plan::cluster::node_order::NodeOrder| {
        let nodes = order.all().map(|node| format!("{} {}", node.key.name, node.revision));
        nodes.chain([order.eligible_workers().to_string()]).collect()
    });
}

#[test]
fn the_directory_of_pods_kept_by_changes_is_that_of_all_pods() {
    let draw = |rng: &mut ChaCha12Rng| {
        let (name, namespace) = (one_of(["x", "y", "z"], rng), one_of(["a", "b"], rng));
        let metadata = json!({ "name": name, "namespace": namespace, "labels": { "app": one_of(["m", "n"], rng) } });
        let status = json!({ "phase": one_of(["Running", "Running", "Failed"], rng), "podIP": one_of(["10.0.0.2", "fd00::2"], rng) });
        (id::PODS, json!({ "metadata": metadata, "status": status }))
    };
    holds_of(draw, |pods: &shoal_plan::net::policies::peers::PodDirectory| {
        pods.all().map(|pod| format!("{pod:?}")).collect()
    });
}

#[test]
fn flows_kept_by_changes_are_those_of_all_schemas_and_levels() {
    const USERS: [&str; 3] = ["m", "n", "o"];
    let draw = |rng: &mut ChaCha12Rng| {
        let (metadata, number) = (json!({ "name": one_of(["x", "y", "z"], rng) }), rng.random_range(1..4));
        let rule = json!({
            "subjects": [{ "kind": "User", "user": { "name": one_of(USERS, rng) } }],
            "nonResourceRules": [{ "verbs": ["*"], "nonResourceURLs": ["*"] }],
        });
        let level = json!({ "name": one_of(["x", "y"], rng) });
        let (resource, spec) = if rng.random() {
            (
                id::FLOW_SCHEMAS,
                json!({ "matchingPrecedence": number, "priorityLevelConfiguration": level, "rules": [rule] }),
            )
        } else {
            (id::PRIORITY_LEVELS, json!({ "type": "Limited", "limited": { "nominalConcurrencyShares": number } }))
        };
        (resource, json!({ "metadata": metadata, "spec": spec }))
    };
    holds_of(draw, |flows: &Flows| {
        let of = |user| flows.of(&FlowRequest { user, groups: &[], access: Access::Path { verb: "get", path: "/" } });
        let levels = flows.levels().map(|level| format!("{level:?}"));
        levels.chain(USERS.into_iter().filter_map(of).map(|flow| format!("{flow:?}"))).collect()
    });
}

#[test]
fn services_kept_by_changes_are_those_of_all_services_and_slices() {
    const SERVICES: [(&str, &str); 2] = [("x", "10.96.0.1"), ("y", "10.96.0.2")];
    const PODS: [&str; 2] = ["10.0.0.1", "10.0.0.2"];
    let draw = |rng: &mut ChaCha12Rng| {
        let (name, address) = one_of(SERVICES, rng);
        if rng.random_bool(0.3) {
            let address = one_of([address, "None"], rng);
            let spec =
                json!({ "clusterIP": address, "clusterIPs": [address], "ports": [{ "port": rng.random_range(1..9) }] });
            return (id::SERVICES, json!({ "metadata": { "name": name, "namespace": "a" }, "spec": spec }));
        }
        let labels = json!({ "kubernetes.io/service-name": name });
        let metadata = json!({ "name": one_of(["s", "t", "u"], rng), "namespace": "a", "labels": labels });
        let endpoint = json!({ "addresses": [one_of(PODS, rng)], "hostname": one_of(["h", "i"], rng) });
        (id::ENDPOINT_SLICES, json!({ "metadata": metadata, "addressType": "IPv4", "endpoints": [endpoint] }))
    };
    holds_of(draw, |services: &Services| {
        let mut seen = Vec::new();
        for (name, address) in SERVICES {
            let key = ObjectKey::new(id::SERVICES, "a", name);
            seen.extend(services.get(&key).map(|facts| format!("{facts:?}")));
            seen.extend(services.at(address.parse().unwrap()).map(ToString::to_string));
            seen.extend(services.slices(&key).map(|slice| format!("{name} {slice:?}")));
        }
        seen
    });
}

//! What is refused, where, and in which words.

use std::sync::LazyLock;

use serde_json::json;

use super::*;
use crate::resource::TABLE;
use crate::strategy::Stamp;
use crate::strategy::tests::Jane;
use crate::{decode, fuzz};
use shoal_model::{Timestamp, Uid};

fn res(kind: &str) -> &'static Resource {
    TABLE.iter().find(|res| res.kind == kind).unwrap()
}

fn lines(causes: Vec<Cause>) -> Vec<String> {
    causes.into_iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
}

/// Merges `change` into a valid object of the kind, defaults it, and says what is wrong.
fn created(kind: &str, change: &Value) -> Vec<String> {
    let mut value = valid(kind);
    json_patch::merge(&mut value, change);
    crate::default::apply(res(kind), &mut value);
    lines(create(res(kind), &born(kind, value)))
}

/// What a kind's own rules make of a new object. Those of others were checked without.
fn born(kind: &str, mut object: Value) -> Value {
    if kind == "Job" {
        let uid = Uid::random(&mut <rand_chacha::ChaCha12Rng as rand::SeedableRng>::seed_from_u64(1));
        let stamp = Stamp { now: Timestamp::default(), uid, suffix: "", requester: &Jane };
        res(kind).rules.prepare_create(&mut object, &stamp);
    }
    object
}

/// A valid object of a kind, of those in `tests/valid.yaml`.
fn valid(kind: &str) -> Value {
    static ALL: LazyLock<Value> = LazyLock::new(|| {
        let text = include_bytes!("tests/valid.yaml");
        decode::decode(text, decode::Format::Yaml, decode::Limits::REQUEST).unwrap().value
    });
    let mut metadata = json!({ "name": "a" });
    if res(kind).namespaced {
        metadata["namespace"] = "default".into();
    }
    let mut object = json!({ "metadata": metadata });
    json_patch::merge(&mut object, ALL.get(kind).unwrap_or_else(|| panic!("no valid {kind}")));
    object
}

#[test]
fn the_plain_objects_that_the_tests_start_from_are_valid() {
    for row in fuzz::rows().filter(|row| !row.kind.ends_with("Review") && row.stored_as.is_none()) {
        assert_eq!(created(row.kind, &json!({})), Vec::<String>::new(), "{}", row.kind);
    }
}

fn check(kind: &str, change: Value, want: &[&str]) {
    let found = created(kind, &change);
    let fits = found.len() == want.len() && found.iter().zip(want).all(|(have, want)| have.starts_with(want));
    assert!(fits, "{kind} {change}\n  found {found:#?}\n  want {want:#?}");
}

/// Checks a table of inputs and the causes that they give; a failure prints the table as it would be right now.
fn check_table(table: &str, found: impl Fn(&Value) -> Vec<String>) {
    let now = changed_table(table, found);
    assert!(now.is_none(), "the table is now:\n{}", now.unwrap_or_default());
}

/// A table as it would be right now, where it is another one.
fn changed_table(table: &str, found: impl Fn(&Value) -> Vec<String>) -> Option<String> {
    let mut now = String::new();
    for block in table.trim().split("\n\n") {
        let is_cause = |line: &&str| line.starts_with("> ");
        let input: Vec<&str> = block.lines().filter(|line| !is_cause(line)).collect();
        now += &format!("{}\n", input.join("\n"));
        let text: Vec<&str> = input.into_iter().filter(|line| !line.starts_with('#')).collect();
        if !text.is_empty() {
            let asked = decode::decode(text.join("\n").as_bytes(), decode::Format::Yaml, decode::Limits::REQUEST);
            found(&asked.unwrap().value).iter().for_each(|line| now += &format!("> {line}\n"));
        }
        now.push('\n');
    }
    (now.trim() != table.trim()).then_some(now)
}

#[test]
fn pods_are_refused_with_the_path_of_what_is_wrong() {
    check_table(include_str!("tests/pods.txt"), |asked| {
        let (field, value) = asked.as_object().unwrap().iter().next().unwrap();
        let merged = |mut base: Value| {
            json_patch::merge(&mut base, value);
            base
        };
        let change = match field.as_str() {
            "pod" => value.clone(),
            "spec" => json!({ "spec": value }),
            "volume" => json!({ "spec": { "volumes": [merged(json!({ "name": "v" }))] } }),
            _ => json!({ "spec": { "containers": [merged(json!({ "name": "a", "image": "b" }))] } }),
        };
        created("Pod", &change)
    });
}

#[test]
fn templates_are_refused_like_pods() {
    check_table(include_str!("tests/templates.txt"), |asked| {
        let kinds = ["Deployment", "ReplicaSet", "ReplicationController"];
        let [deployment, others @ ..] = kinds.map(|kind| created(kind, &json!({ "spec": { "template": asked } })));
        assert!(others.iter().all(|other| other.is_empty() == deployment.is_empty()), "{deployment:?}, {others:?}");
        deployment
    });
}

/// Tables of kinds: changes of a valid object, or of one that exists, and what is wrong then.
const TABLES: [(&str, &str); 8] = [
    ("Pod", include_str!("tests/pod-changes.txt")),
    ("ConfigMap", include_str!("tests/metadata.txt")),
    ("Secret", include_str!("tests/secrets.txt")),
    ("Service", include_str!("tests/services.txt")),
    ("Node", include_str!("tests/nodes.txt")),
    ("LimitRange", include_str!("tests/limit-ranges.txt")),
    ("ResourceQuota", include_str!("tests/quotas.txt")),
    ("Deployment", include_str!("tests/workloads.txt")),
];

/// Tables of several kinds, each block with the name of its own.
const MIXED: &[&str] = &[
    include_str!("tests/devices.txt"),
    include_str!("tests/certificates.txt"),
    include_str!("tests/fields.txt"),
    include_str!("tests/statuses.txt"),
    include_str!("tests/small.txt"),
    include_str!("tests/jobs.txt"),
    include_str!("tests/sets.txt"),
    include_str!("tests/networking.txt"),
    include_str!("tests/storage.txt"),
    include_str!("tests/rights.txt"),
    include_str!("tests/extensions.txt"),
];

#[test]
fn every_kind_has_its_rules() {
    let changed = TABLES.iter().filter_map(|(kind, table)| changed_table(table, |asked| judged(kind, asked)));
    let mixed = MIXED.iter().filter_map(|table| {
        changed_table(table, |asked| {
            let (kind, change) = asked.as_object().unwrap().iter().next().unwrap();
            judged(kind, change)
        })
    });
    let changed: Vec<String> = changed.chain(mixed).collect();
    assert!(changed.is_empty(), "these tables are now:\n{}", changed.join("\n\n=====\n"));
}

/// What is wrong with a new object, or with the change of one that exists.
fn judged(kind: &str, asked: &Value) -> Vec<String> {
    if asked["old"].is_null() && asked["new"].is_null() {
        return created(kind, asked);
    }
    let with = |changes: &[&Value]| {
        let mut object = valid(kind);
        changes.iter().filter(|change| !change.is_null()).for_each(|change| json_patch::merge(&mut object, change));
        crate::default::apply(res(kind), &mut object);
        born(kind, object)
    };
    let (old, new) = (with(&[&asked["old"]]), with(&[&asked["old"], &asked["new"]]));
    lines(update(res(kind), asked["part"].as_str(), &old, &new))
}

#[test]
fn zeros_and_defaults_are_stored_as_kubernetes_stores_them() {
    check_table(include_str!("tests/stored.txt"), |asked| {
        let kind = asked["kind"].as_str().unwrap();
        let mut object = valid(kind);
        json_patch::merge(&mut object, asked);
        crate::default::apply(res(kind), &mut object);
        if kind == "Pod" {
            crate::default::pod_level_resources(&mut object);
        }
        vec![crate::json::at(&object, asked["show"].as_str().unwrap()).to_string()]
    });
}

#[test]
fn zeros_that_an_older_release_stored_are_no_change() {
    let mut new = valid("Pod");
    crate::default::apply(res("Pod"), &mut new);
    let mut old = new.clone();
    for (was, causes) in [(false, 0), (true, 1)] {
        old["spec"]["hostPID"] = was.into();
        assert_eq!(update(res("Pod"), None, &old, &new).len(), causes);
    }
}

#[test]
fn what_is_too_large_is_refused() {
    let large = |length: usize| json!({ "a": "x".repeat(length) });
    check(
        "ConfigMap",
        json!({ "metadata": { "annotations": large(300_000) } }),
        &["metadata.annotations: Too long: may not be more than 262144 bytes"],
    );
    check("ConfigMap", json!({ "data": large(1 << 21) }), &["[]: Too long: may not be more than 1048576 bytes"]);
}

#[test]
fn what_was_wrong_before_a_rule_came_holds_no_update_up() {
    let mut old = valid("Deployment");
    old["spec"]["template"]["spec"]["dnsPolicy"] = "Sometimes".into();
    old["metadata"]["finalizers"] = json!(["a/b"]);
    crate::default::apply(res("Deployment"), &mut old);
    let mut new = old.clone();
    new["metadata"]["finalizers"] = json!([]);
    new["spec"]["replicas"] = 5.into();
    assert_eq!(lines(update(res("Deployment"), None, &old, &new)), Vec::<String>::new());
    new["spec"]["template"]["spec"]["dnsPolicy"] = "Never".into();
    assert_eq!(lines(update(res("Deployment"), None, &old, &new)).len(), 1, "another fault is a new one");
}

#[test]
fn no_service_leads_to_what_every_node_has_for_itself() {
    let place = |kind: &str, address: &str| match kind {
        "Endpoints" => json!({ "subsets": [{ "addresses": [{ "ip": address }], "ports": [{ "port": 1 }] }] }),
        "EndpointSlice" => json!({ "endpoints": [{ "addresses": [address] }] }),
        _ => json!({ "spec": { "externalIPs": [address] } }),
    };
    let fields = [
        ("Endpoints", "subsets[0].addresses[0].ip"),
        ("EndpointSlice", "endpoints[0].addresses[0]"),
        ("Service", "spec.externalIPs[0]"),
    ];
    for (kind, field) in fields {
        for address in ["127.0.0.1", "169.254.1.1", "224.0.0.1", "0.0.0.0", "nonsense"] {
            check(kind, place(kind, address), &[&format!("{field}: Invalid value: {address:?}: m")]);
        }
        check(kind, place(kind, "192.168.0.1"), &[]);
    }
}

#[test]
fn endpoints_that_were_taken_once_may_keep_their_addresses() {
    let old =
        json!({ "metadata": { "name": "a", "namespace": "n" }, "subsets": [{ "addresses": [{ "ip": "127.0.0.1" }] }] });
    let mut new = old.clone();
    new["metadata"]["labels"] = json!({ "x": "y" });
    assert_eq!(lines(update(res("Endpoints"), None, &old, &new)), Vec::<String>::new());
    new["subsets"][0]["addresses"][0]["ip"] = "127.0.0.2".into();
    assert_eq!(lines(update(res("Endpoints"), None, &old, &new)).len(), 1);
}

#[test]
fn the_service_of_the_api_alone_may_lead_to_loopback() {
    let loopback = |name: &str, namespace: &str, service: &str| {
        let labels = json!({ "kubernetes.io/service-name": service });
        let meta = json!({ "name": name, "namespace": namespace, "labels": labels });
        let slice = json!({ "metadata": meta, "addressType": "IPv4", "endpoints": [{ "addresses": ["127.0.0.1"] }] });
        create(res("EndpointSlice"), &slice).len()
    };
    assert_eq!(
        (loopback("kubernetes", "default", "kubernetes"), loopback("kubernetes-v4-1", "default", "kubernetes")),
        (0, 0)
    );
    assert_eq!((loopback("kubernetes", "shop", "kubernetes"), loopback("kubernetes-v4-1", "default", "web")), (1, 1));
    assert_eq!(loopback("kubernetes-x", "default", "kubernetes"), 1);
}

#[test]
fn what_is_accepted_and_hardly_meant_is_warned_of() {
    check_table(include_str!("tests/warnings.txt"), |asked| {
        let (kind, change) = asked.as_object().unwrap().iter().next().unwrap();
        let mut object = valid(kind);
        json_patch::merge(&mut object, change);
        crate::default::apply(res(kind), &mut object);
        warnings_on_create(res(kind), &object)
    });
}

#[test]
fn a_new_template_is_warned_of_and_a_changed_pod_is_not() {
    let warned = |kind: &str, generation: u64| {
        let port = json!({ "containerPort": 80, "protocol": "TCP" });
        let container = json!({ "name": "a", "image": "b", "ports": [port, port] });
        let mut new = valid(kind);
        let path = if kind == "Pod" { "/spec/containers" } else { "/spec/template/spec/containers" };
        *new.pointer_mut(path).unwrap() = json!([container]);
        let mut old = new.clone();
        (old["metadata"]["generation"], new["metadata"]["generation"]) = (1.into(), generation.into());
        warnings_on_update(res(kind), &old, &new).len()
    };
    assert_eq!((warned("Deployment", 2), warned("Deployment", 1), warned("Pod", 2)), (1, 0, 0));
}

/// Time that this thread has had on a processor.
fn busy() -> std::time::Duration {
    let times = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    std::time::Duration::from_nanos(times.split(' ').next().unwrap().parse().unwrap())
}

#[test]
fn a_pod_as_large_as_a_body_may_be_is_judged_soon() {
    // A ratio does not depend on the machine's speed. Linear work gives about 10, and quadratic work up to 100.
    let (mut small, mut large) = (f64::MAX, f64::MAX);
    let is_linear = (0..4).any(|_| {
        small = small.min(validation_time(2_000).as_secs_f64());
        large = large.min(validation_time(20_000).as_secs_f64());
        large / small < 15.0
    });
    assert!(is_linear, "ten times the items took {large} s instead of {small} s");
}

/// The CPU time to validate a create and an update of a pod with `items` in each of its lists.
fn validation_time(items: usize) -> std::time::Duration {
    let many = |item: &dyn Fn(usize) -> Value| Value::from((0..items).map(item).collect::<Vec<_>>());
    let file = |at| json!({ "name": "A", "valueFrom": { "fileKeyRef": { "volumeName": format!("v{at}"), "path": "a", "key": "b" } } });
    let container = json!({
        "name": "a", "image": "b", "env": many(&file),
        "volumeMounts": many(&|at| json!({ "name": format!("v{at}"), "mountPath": format!("/{at}") })),
        "volumeDevices": many(&|at| json!({ "name": format!("d{at}"), "devicePath": format!("/d{at}") })),
        "ports": many(&|_| json!({ "containerPort": 80 })),
        "resources": { "claims": many(&|at| json!({ "name": format!("c{at}") })) },
    });
    let constraint = json!({ "labelSelector": {}, "matchLabelKeys": many(&|at| format!("a{at}").into()) });
    let annotation = |at: usize| (format!("container.apparmor.security.beta.kubernetes.io/{at}"), json!("unconfined"));
    let change = json!({
        "metadata": { "annotations": (0..items / 5).map(annotation).collect::<serde_json::Map<_, _>>() },
        "spec": {
            "containers": [container],
            "volumes": many(&|at| json!({ "name": format!("v{at}"), "emptyDir": {} })),
            "tolerations": many(&|at| json!({ "key": format!("a{at}"), "operator": "Exists" })),
            "schedulingGates": many(&|at| json!({ "name": format!("a{at}") })),
            "resourceClaims": many(&|at| json!({ "name": format!("c{at}"), "resourceClaimName": "a" })),
            "topologySpreadConstraints": [constraint],
        },
    });
    let begun = busy();
    assert!(!created("Pod", &change).is_empty());
    let mut pod = valid("Pod");
    json_patch::merge(&mut pod, &change);
    let mut next = pod.clone();
    next["spec"]["tolerations"].as_array_mut().unwrap().reverse();
    next["spec"]["schedulingGates"].as_array_mut().unwrap().reverse();
    update(res("Pod"), None, &pod, &next);
    warnings_on_create(res("Pod"), &pod);
    busy().saturating_sub(begun)
}

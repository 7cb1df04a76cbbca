//! Valid objects of a namespace user, as the controllers, the scheduler and the planners of a node read them.
#![no_main]

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_controllers::preview::Preview;
use shoal_fuzz::split;
use shoal_kube::catalog::Catalog;
use shoal_kube::cron::CronSchedule;
use shoal_kube::decode::{Format, Limits, decode};
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_kube::strategy::{self, Stamp};
use shoal_kube::{default, validate};
use shoal_model::{ObjectKey, Timestamp, Uid};
use shoal_plan::Snapshot;
use shoal_plan::net::ingress;
use shoal_plan::net::services::Services;
use shoal_plan::pod::env;
use shoal_plan::pod::env_file::EnvFile;
use shoal_registry::body_type::check_object;
use shoal_registry::identity::Identity;
use shoal_registry::options::FieldValidation;
use shoal_world::entropy::{Entropy as _, SeededEntropy};

const NOW: Timestamp = Timestamp(1_800_000_000_000_000);
/// The bytes that the controllers may write beyond the size of the input: about 16 new objects.
const BUDGET_BYTES: usize = 160 << 10;
const MAX_OBJECTS: usize = 8;

const ANNOTATIONS: [&str; 3] = [
    "use-regex=true\nrewrite-target=/$1\nproxy-body-size=1m\nproxy-read-timeout=5\nlimit-rps=1",
    "whitelist-source-range=10.0.0.0/8,::1\nenable-cors=true\ncors-allow-origin=https://*.a.example\nserver-alias=b",
    "auth-url=http://a.a.svc/$host\nauth-signin=https://$host/?a=$escaped_request_uri\naffinity=cookie",
];

shoal_fuzz::entry_points!(
    objects => workloads(),
    annotations => ANNOTATIONS,
    schedule => ["*/5 1-3,7 ? JAN-MAR mon\nEurope/Berlin", "@every 1h30m", "TZ=UTC 0 0 30 2 *"],
    variables => ["A=a\nA=$(A)$(A)\nB=$$(A)$($(C))"],
    |bytes| drop(EnvFile::parse(bytes)) => ["# a\nA='b'\nB='c\nd' # e\n"],
);

/// Each line of the input is an object.
fn objects(bytes: &[u8]) {
    let mut all: Vec<(ObjectKey, Value)> =
        (0..).zip(bytes.split(|byte| *byte == b'\n').take(MAX_OBJECTS)).filter_map(admit).collect();
    if all.is_empty() {
        return;
    }
    let capacity = json!({ "cpu": "4", "memory": "4Gi", "pods": "110" });
    let node = json!({
        "metadata": { "name": "n1", "uid": "n1", "labels": { "zone": "a" } }, "spec": {},
        "status": { "allocatable": capacity, "conditions": [{ "type": "Ready", "status": "True" }] },
    });
    let class = json!({ "metadata": { "name": "shoal", "uid": "c" }, "spec": { "controller": ingress::CONTROLLER } });
    all.push((ObjectKey::new(id::NODES, "", "n1"), node));
    all.push((ObjectKey::new(id::INGRESS_CLASSES, "", "shoal"), class));
    let mut rng = SeededEntropy::new(99).fork();
    let after = Preview::within(BUDGET_BYTES + bytes.len(), &|| false, &Snapshot::default(), all, NOW, &mut rng);
    drop(ingress::translate(&after.snapshot, &after.snapshot.projection::<Services>()));
}

/// Returns the object that a create would store; `None` if it is invalid.
fn admit((position, line): (u64, &[u8])) -> Option<(ObjectKey, Value)> {
    let mut object = decode(line, Format::Json, Limits::REQUEST).ok()?.value;
    let resource = Catalog::built_in().by_kind(text(&object, "/apiVersion"), text(&object, "/kind"));
    let resource = resource.filter(|resource| resource.namespaced && resource.stored_as.is_none())?;
    check_object(resource, &object, FieldValidation::Ignore, &[]).ok()?;
    default::apply(resource, &mut object);
    let uid = Uid::random(&mut SeededEntropy::new(position).fork());
    let user = Identity::new("tenant", &[]);
    strategy::prepare_create(resource, "a", &mut object, &Stamp { now: NOW, uid, suffix: "", requester: &user })
        .ok()?;
    let key = resource.key("a", text(&object, "/metadata/name"));
    validate::create(resource, &object).is_empty().then_some((key, object))
}

/// Each line is `NAME=VALUE`. A name without a prefix is an annotation of ingress-nginx.
fn annotations(bytes: &[u8]) {
    let input = String::from_utf8_lossy(bytes);
    let mut annotations = BTreeMap::new();
    for (name, value) in input.lines().filter_map(|line| line.split_once('=')) {
        let prefix = if name.contains('/') { "" } else { "nginx.ingress.kubernetes.io/" };
        annotations.insert(format!("{prefix}{name}"), value);
    }
    objects(ingress_with(json!(annotations)).as_bytes());
}

/// The input is a schedule, and a time zone on the next line.
fn schedule(bytes: &[u8]) {
    let (schedule, zone) = split(bytes, b"\n");
    let zone = str::from_utf8(zone).ok().filter(|zone| !zone.is_empty());
    if let Ok(schedule) = CronSchedule::parse(&String::from_utf8_lossy(schedule), zone) {
        assert!(schedule.next(NOW).is_none_or(|next| next.0 > NOW.0));
        assert!(schedule.latest(Timestamp(0), NOW).is_none_or(|latest| latest.0 <= NOW.0));
    }
}

/// Each line is `NAME=VALUE`, and can refer to earlier lines.
fn variables(bytes: &[u8]) {
    let input = String::from_utf8_lossy(bytes);
    let mut budget = env::EnvBudget::default();
    let mut known = BTreeMap::<&str, String>::new();
    for (name, value) in input.lines().filter_map(|line| line.split_once('=')) {
        let Ok(expanded) = env::expand(value, |name| known.get(name).map(String::as_str), &mut budget) else { return };
        known.insert(name, expanded);
    }
}

fn workloads() -> Vec<String> {
    let selector = json!({ "matchLabels": { "a": "b" } });
    let spread =
        json!({ "maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector });
    let container = json!({ "name": "a", "image": "a", "resources": { "requests": { "cpu": "100m" } } });
    let workload = |version: &str, kind: &str, after: &str, mut spec: Value| {
        let restart = if kind == "Job" { "Never" } else { "Always" };
        let pod = json!({ "restartPolicy": restart, "containers": [container], "topologySpreadConstraints": [spread] });
        spec["template"] = json!({ "metadata": { "labels": { "a": "b" } }, "spec": pod });
        let annotations = if after.is_empty() { json!({}) } else { json!({ "shoal.dev/after": after }) };
        let metadata = json!({ "name": "a", "annotations": annotations });
        json!({ "apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec }).to_string()
    };
    let strategy = json!({ "rollingUpdate": { "maxSurge": "25%" } });
    let deployment =
        workload("apps/v1", "Deployment", "", json!({ "replicas": 2, "selector": selector, "strategy": strategy }));
    let indexed = json!({ "completions": 2, "parallelism": 2, "completionMode": "Indexed" });
    let seeds = vec![
        format!("{deployment}\n{}", workload("batch/v1", "Job", "deploy/a,deploy/a", indexed)),
        workload("apps/v1", "StatefulSet", "", json!({ "selector": selector, "ordinals": { "start": 1 } })),
        workload("apps/v1", "DaemonSet", "", json!({ "selector": selector })),
        ingress_with(json!({ "shoal.dev/share-host": "b,c" })),
    ];
    for line in seeds.iter().flat_map(|seed| seed.lines()) {
        assert!(admit((0, line.as_bytes())).is_some(), "invalid seed: {line}");
    }
    seeds
}

fn ingress_with(annotations: Value) -> String {
    let backend = json!({ "service": { "name": "a", "port": { "number": 80 } } });
    let paths = json!([{ "path": "/a/(.*)", "pathType": "ImplementationSpecific", "backend": backend }]);
    let spec = json!({ "ingressClassName": "shoal", "rules": [{ "host": "a.example", "http": { "paths": paths } }] });
    let metadata = json!({ "name": "a", "annotations": annotations });
    json!({ "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec }).to_string()
}

//! The rules of automatic resizing, on a StatefulSet with one pod.

use serde_json::json;

use super::*;
use shoal_kube::auto_resize::RESIZE;
use shoal_model::Revision;
use shoal_plan::history::query::HourlyDemand;

const NOW_SLOT: u32 = 60_000_119;

struct Case {
    workload: Value,
    pod: Value,
    autoscaler: Option<Value>,
    /// Millicores and MiB. The targets are 15 % higher.
    usage: (u64, u64),
    hours: u32,
    silent_nodes: Vec<String>,
    memory: ResizeMemory,
}

impl Case {
    fn new(usage: (u64, u64)) -> Self {
        let spec = json!({ "nodeName": "n1", "containers": [
            { "name": "main", "resources": { "requests": { "cpu": "400m", "memory": "400Mi" } } },
        ] });
        let owner =
            json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "w", "controller": true });
        let status = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] });
        let metadata = json!({ "name": "db", "uid": "w", "annotations": { RESIZE: "auto" } });
        Self {
            workload: json!({ "kind": "StatefulSet", "metadata": metadata, "spec": { "template": { "spec": spec } } }),
            pod: json!({ "metadata": { "name": "db-0", "uid": "p", "ownerReferences": [owner] }, "spec": spec, "status": status }),
            autoscaler: None,
            usage,
            hours: 24,
            silent_nodes: Vec::new(),
            memory: ResizeMemory { since: Some(Timestamp(0)), ..ResizeMemory::default() },
        }
    }

    fn container(&mut self) -> &mut Value {
        &mut self.pod["spec"]["containers"][0]
    }

    fn annotate(&mut self, key: &str, value: &str) {
        self.workload["metadata"]["annotations"][key] = value.into();
    }

    fn guarantee(&mut self) {
        self.container()["resources"]["limits"] = json!({ "cpu": "400m", "memory": "400Mi" });
        self.pod["status"]["qosClass"] = "Guaranteed".into();
    }

    /// Applies the plan of `minute`. Returns the requests, the limits and the reasons of the events.
    fn step(&mut self, minute: u64) -> String {
        let mut snapshot = Snapshot::default();
        let mut put = |resource, value: &Value| {
            let key = ObjectKey::new(resource, "default", text(value, "/metadata/name"));
            let object = Arc::new(Object::new(key, Revision(1), value.to_string().into()).unwrap());
            snapshot.put(Arc::clone(&object));
            object
        };
        let workload = put(id::STATEFUL_SETS, &self.workload);
        put(id::PODS, &self.pod);
        if let Some(metrics) = &self.autoscaler {
            let spec = json!({ "scaleTargetRef": { "kind": "StatefulSet", "name": "db" }, "maxReplicas": 3, "metrics": metrics });
            put(AUTOSCALERS, &json!({ "metadata": { "name": "db" }, "spec": spec }));
        }
        let hour = |age| HourlyDemand(NOW_SLOT - age * 120, 120, Some(self.usage.0 * 1000), Some(self.usage.1 << 20));
        let mut container = ContainerDemand::default();
        container.add("n1", &(0..self.hours).map(hour).collect::<Vec<_>>(), NOW_SLOT);
        let containers = BTreeMap::from([("main".to_owned(), container)]);
        let demand = WorkloadDemand { containers, silent_nodes: self.silent_nodes.clone() };
        let now = Timestamp(0) + Duration::from_secs(minute * 60);
        let plan = plan(&workload, &snapshot, &demand, &mut self.memory, now).unwrap();
        for (command, _) in plan.resizes {
            let Command::Update { subresource: Some("resize"), body, .. } = command else { panic!("{command:?}") };
            self.pod = body;
        }
        let resources = at(&self.pod, "/spec/containers/0/resources");
        let amounts =
            ["/requests/cpu", "/requests/memory", "/limits/cpu", "/limits/memory"].map(|path| text(resources, path));
        let reasons = plan.events.iter().map(|event| match event {
            Command::Event { reason, .. } => &**reason,
            other => panic!("{other:?}"),
        });
        amounts.into_iter().chain(reasons).filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
    }
}

const HIGH: (u64, u64) = (800, 800);
const LOW: (u64, u64) = (200, 200);

fn check(cases: &[((u64, u64), fn(&mut Case), &str)]) {
    for (index, (usage, prepare, expected)) in cases.iter().enumerate() {
        let mut case = Case::new(*usage);
        prepare(&mut case);
        assert_eq!(case.step(60), *expected, "case {index}");
    }
}

#[test]
fn vertical_follows_the_usage_within_bounds() {
    check(&[
        (HIGH, |_| {}, "920m 920Mi"),
        (LOW, |_| {}, "230m 230Mi"),
        ((370, 300), |_| {}, "400m 400Mi"),
        ((9000, 1), |_| {}, "1600m 100Mi"),
        (HIGH, |case| case.annotate(RESIZE_CPU, "100m..420m"), "400m 920Mi"),
        (HIGH, |case| case.annotate(RESIZE_CPU, "100m..390m"), "390m 920Mi"),
        (HIGH, |case| case.annotate(RESIZE_MEMORY, "off"), "920m 400Mi"),
        (HIGH, |case| case.annotate(RESIZE_CPU, "much"), "400m 400Mi InvalidResizeAnnotation"),
    ]);
}

#[test]
fn vertical_never_restarts_a_container_changes_the_qos_class_or_fights_an_autoscaler() {
    check(&[
        (
            HIGH,
            |case| case.container()["resources"]["limits"] = json!({ "cpu": "500m", "memory": "500Mi" }),
            "499m 499Mi 500m 500Mi",
        ),
        (HIGH, |case| case.container()["resources"] = json!({}), "ResizeSkipped ResizeSkipped"),
        (HIGH, Case::guarantee, "400m 400Mi 400m 400Mi ResizeSkipped ResizeSkipped"),
        (
            (800, 100),
            |case| {
                case.guarantee();
                case.annotate(RESIZE_CPU, "1m..2");
                case.annotate(RESIZE_MEMORY, "1Mi..2Gi");
            },
            "920m 400Mi 920m 400Mi",
        ),
        (
            HIGH,
            |case| {
                case.container()["resizePolicy"] =
                    json!([{ "resourceName": "memory", "restartPolicy": "RestartContainer" }]);
            },
            "920m 400Mi ResizeSkipped",
        ),
        (HIGH, |case| case.autoscaler = Some(json!([])), "400m 920Mi ResizeSkipped"),
        (
            HIGH,
            |case| case.autoscaler = Some(json!([{ "type": "Resource", "resource": { "name": "memory" } }])),
            "920m 400Mi ResizeSkipped",
        ),
    ]);
}

#[test]
fn vertical_never_shrinks_on_missing_data() {
    check(&[
        (LOW, |case| case.hours = 0, "400m 400Mi ResizeWaiting"),
        (LOW, |case| case.hours = 23, "400m 400Mi ResizeWaiting"),
        (HIGH, |case| case.hours = 1, "920m 920Mi"),
        (LOW, |case| case.pod["spec"]["nodeName"] = "n2".into(), "400m 400Mi ResizeWaiting"),
        ((800, 200), |case| case.silent_nodes.push("n2".into()), "920m 400Mi ResizeSkipped"),
        (LOW, |case| case.memory = ResizeMemory::default(), "400m 400Mi"),
        (
            LOW,
            |case| {
                let killed = json!({ "terminated": { "reason": "OOMKilled", "exitCode": 137 } });
                case.pod["status"]["containerStatuses"] = json!([{ "name": "main", "lastState": killed }]);
            },
            "230m 400Mi",
        ),
    ]);
}

#[test]
fn vertical_does_not_flap_or_repeat_events() {
    let mut case = Case::new(HIGH);
    case.autoscaler = Some(json!([]));
    assert_eq!(case.step(60), "400m 920Mi ResizeSkipped");
    case.usage = LOW;
    assert!((61..120).all(|minute| case.step(minute) == "400m 920Mi"));
    assert_eq!(case.step(120), "400m 230Mi");
}

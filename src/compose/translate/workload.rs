//! The Deployment, DaemonSet or Job of a service: its dependencies, restarts, rollout and placement.

use serde_json::{Map, Value, json};

use super::draft::{ServiceDraft, merge, prune};
use super::keys::ModelKey;
use super::names::{DIGEST_ANNOTATION, HOST_LABEL, PORT_LABEL, digest, is_annotation_key, object_name};
use super::storage::{is_global, replicas};

const COMPLETED: &str = "service_completed_successfully";
const HEALTHY: &str = "service_healthy";
/// How long a container without a health check must run before it counts as available and replaces an old one.
const MONITOR_SECONDS: u64 = 5;

/// The services, each after its dependencies. The loader has rejected cycles.
pub(super) fn start_order<'a>(root: &ModelKey<'a>) -> Vec<ModelKey<'a>> {
    let mut open = root.get("services").children();
    let mut ordered = Vec::new();
    while !open.is_empty() {
        let is_open = |dependency: &ModelKey<'_>| open.iter().any(|other| other.name() == dependency.name());
        let next = open.iter().position(|service| !service.get("depends_on").children().iter().any(is_open));
        ordered.push(open.remove(next.unwrap_or(0)));
    }
    ordered
}

pub(super) fn translate(draft: &mut ServiceDraft<'_>) -> Value {
    let service = draft.service.clone();
    service.get("profiles").accept();
    service.at("deploy.mode").accept_if(&["replicated"]);
    set_placement(draft);
    let kind = kind_of(&draft.root, &service);
    let mut spec = if kind == "Job" { job_spec(draft) } else { server_spec(draft, kind) };
    draft.set_pod(json!({ "containers": [draft.container] }));
    for key in [service.get("labels"), service.get("annotations")] {
        merge(&mut spec, json!({ "template": { "metadata": { "annotations": annotations(&key) } } }));
    }
    merge(&mut spec, json!({ "template": { "metadata": { "labels": draft.selector() } } }));
    merge(&mut spec, json!({ "template": draft.template }));
    prune(&mut spec);
    let rolls_back = kind == "Deployment" && service.at("deploy.update_config.failure_action").accept_if(&["rollback"]);
    let mut annotations = annotations(&service.at("deploy.labels"));
    let own = json!({
        "shoal.dev/after": Some(dependencies(draft).join(",")).filter(|entries| !entries.is_empty()),
        "shoal.dev/rollback": rolls_back.then_some("auto"),
        DIGEST_ANNOTATION: (kind == "Job").then(|| digest(&spec.to_string())),
    });
    merge(&mut annotations, own);
    let api_version = if kind == "Job" { "batch/v1" } else { "apps/v1" };
    draft.object(api_version, kind, &draft.name, json!({ "metadata": { "annotations": annotations }, "spec": spec }))
}

/// Most servers have no `restart` key, so its absence does not make a Job.
fn kind_of(root: &ModelKey<'_>, service: &ModelKey<'_>) -> &'static str {
    let awaits = |other: &ModelKey<'_>| other.get("depends_on").get(service.name()).get("condition").value == COMPLETED;
    let serves = ["ports", "expose", "healthcheck"].iter().any(|name| service.get(name).is_set())
        || service.get("labels").get(HOST_LABEL).is_set();
    let runs_once = matches!(restart_key(service).value.as_str(), Some("no" | "none")) && !serves;
    if is_global(service) {
        "DaemonSet"
    } else if service.at("deploy.mode").accept_if(&["replicated-job"])
        || root.get("services").children().iter().any(awaits)
    {
        "Job"
    } else if runs_once {
        restart_key(service)
            .note("the service runs as a Job, and `up` waits until it exits; omit this key for a server");
        "Job"
    } else {
        "Deployment"
    }
}

fn restart_key<'a>(service: &ModelKey<'a>) -> ModelKey<'a> {
    Some(service.at("deploy.restart_policy.condition"))
        .filter(ModelKey::is_set)
        .unwrap_or_else(|| service.get("restart"))
}

fn job_spec(draft: &mut ServiceDraft<'_>) -> Value {
    let key = restart_key(&draft.service);
    let policy = key.text().unwrap_or_default();
    if matches!(policy.as_str(), "always" | "unless-stopped" | "any") {
        key.warn("the service runs as a Job, which is restarted only after a failure");
    }
    let retries = match policy.as_str() {
        "" | "no" | "none" => Some(0),
        other => other.strip_prefix("on-failure:").and_then(|count| count.parse().ok()),
    };
    let retries = draft.service.at("deploy.restart_policy.max_attempts").number().or(retries);
    draft.set_pod(json!({ "restartPolicy": "Never" }));
    let count = replicas(&draft.service);
    json!({ "backoffLimit": retries, "completions": count, "parallelism": count })
}

fn server_spec(draft: &ServiceDraft<'_>, kind: &str) -> Value {
    let restart = restart_key(&draft.service);
    if restart.is_set() && !restart.accept_if(&["always", "unless-stopped", "any"]) {
        restart.warn("the service is restarted whenever it exits; for a task, set deploy.mode to replicated-job");
    }
    let mut spec = json!({ "selector": { "matchLabels": draft.selector() } });
    let update = draft.service.at("deploy.update_config");
    let has_probe = draft.container.get("readinessProbe").is_some();
    let monitor = update.get("monitor").seconds().or((!has_probe).then_some(MONITOR_SECONDS));
    let delay = update.get("delay").seconds().max(monitor).filter(|seconds| *seconds > 0);
    merge(&mut spec, json!({ "minReadySeconds": delay }));
    if kind == "DaemonSet" {
        return spec;
    }
    let order = update.get("order").text();
    if draft.is_exclusive && order.as_deref() == Some("start-first") {
        update.get("order").warn(
            "unlike in Docker Compose, old and new pods use the same volumes at once, and a host port can block the update",
        );
    }
    let strategy = if order.map_or(draft.is_exclusive, |order| order == "stop-first") {
        // A rolling update does not wait for a terminating pod.
        json!({ "type": "Recreate" })
    } else {
        let surge = update.get("parallelism").number().unwrap_or(1);
        let surge = if surge == 0 { json!("100%") } else { json!(surge) };
        // Explicit fields belong to the client, so they go away when it applies `Recreate` later.
        json!({ "type": "RollingUpdate", "rollingUpdate": { "maxSurge": surge, "maxUnavailable": 0 } })
    };
    merge(
        &mut spec,
        json!({
            "replicas": replicas(&draft.service),
            "strategy": strategy,
            "progressDeadlineSeconds": delay.map(|seconds| seconds.saturating_add(600)),
        }),
    );
    spec
}

/// The entries of `shoal.dev/after`.
fn dependencies(draft: &ServiceDraft<'_>) -> Vec<String> {
    let mut entries = Vec::new();
    for key in draft.service.get("depends_on").children() {
        let other = draft.root.get("services").get(key.name());
        if !other.is_set() {
            key.warn("ignored: that service is not enabled");
            continue;
        }
        let kind = kind_of(&draft.root, &other);
        let condition = key.get("condition").text().unwrap_or_default();
        if condition == HEALTHY && !other.at("healthcheck.test").is_set() {
            key.note(
                "waits only for the start: the HEALTHCHECK of an image is not run; give that service a healthcheck",
            );
        } else if condition == COMPLETED && kind != "Job" {
            key.fail("a global service never completes");
        }
        if key.get("required").text().is_some_and(|required| required == "false") {
            key.get("required").warn("that service is enabled, so it is awaited even if it fails");
        }
        if key.get("restart").is_true() {
            key.note("this service is not restarted when that one is updated");
        }
        let suffix = if condition == HEALTHY || condition == COMPLETED { "" } else { ":started" };
        entries.push(format!("{}/{}{suffix}", kind.to_ascii_lowercase(), object_name(key.name())));
    }
    entries
}

fn set_placement(draft: &mut ServiceDraft<'_>) {
    let placement = draft.service.at("deploy.placement");
    let mut expressions = Vec::new();
    for key in placement.get("constraints").children() {
        match key.text().as_deref().and_then(parse_constraint) {
            Some(expression) => expressions.push(expression),
            None => key.warn("ignored: only node.hostname, node.labels and node.platform are supported"),
        }
    }
    if let Some(platform) = draft.service.get("platform").text() {
        let architecture = platform.split('/').find(|part| *part != "linux");
        expressions.extend(architecture.and_then(|name| parse_constraint(&format!("node.platform.arch=={name}"))));
    }
    let required = "requiredDuringSchedulingIgnoredDuringExecution";
    if !expressions.is_empty() {
        let terms = json!({ "nodeSelectorTerms": [{ "matchExpressions": expressions }] });
        draft.set_pod(json!({ "affinity": { "nodeAffinity": { required: terms } } }));
    }
    if *placement.get("max_replicas_per_node").value == 1 {
        placement.get("max_replicas_per_node").accept();
        draft.is_exclusive = true;
        let term =
            json!({ "topologyKey": "kubernetes.io/hostname", "labelSelector": { "matchLabels": draft.selector() } });
        draft.set_pod(json!({ "affinity": { "podAntiAffinity": { required: [term] } } }));
    }
}

fn parse_constraint(text: &str) -> Option<Value> {
    let (sign, operator) = if text.contains("!=") { ("!=", "NotIn") } else { ("==", "In") };
    let (name, value) = text.split_once(sign)?;
    let (label, value) = match (name.trim(), value.trim()) {
        ("node.hostname", value) => ("kubernetes.io/hostname", value),
        ("node.platform.os", value) => ("kubernetes.io/os", value),
        ("node.platform.arch", "x86_64") => ("kubernetes.io/arch", "amd64"),
        ("node.platform.arch", "aarch64") => ("kubernetes.io/arch", "arm64"),
        ("node.platform.arch", value) => ("kubernetes.io/arch", value),
        (name, value) => (name.strip_prefix("node.labels.")?, value),
    };
    Some(json!({ "key": label, "operator": operator, "values": [value] }))
}

/// Docker's labels are free text, so they become annotations.
fn annotations(labels: &ModelKey<'_>) -> Value {
    let mut annotations = Map::new();
    for key in labels.children().iter().filter(|key| ![HOST_LABEL, PORT_LABEL].contains(&key.name())) {
        if key.name().starts_with("traefik.") {
            key.accept();
            labels.note(&format!("Traefik's labels are ignored; publish a host name with the label {HOST_LABEL}"));
        } else if is_annotation_key(key.name()) {
            annotations.insert(key.name().to_owned(), key.text().unwrap_or_default().into());
        } else {
            key.warn("ignored: the name is not a valid annotation key");
        }
    }
    annotations.into()
}

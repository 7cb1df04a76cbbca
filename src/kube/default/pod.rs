//! Defaults of pods, and of the pod templates in workloads.

use serde_json::{Value, json};

use super::{Fields, existing, items, part, put, put_over_zero};
use crate::validate::field::Field;
use crate::validate::pod::resources;
use shoal_model::Quantity;

const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];
const REPOSITORY_MAX: usize = 255;
/// Source, field and default.
const OF_SOURCES: [(&str, &str, &str); 10] = [
    ("azureDisk", "cachingMode", "ReadWrite"),
    ("azureDisk", "fsType", "ext4"),
    ("azureDisk", "kind", "Shared"),
    ("hostPath", "type", ""),
    ("iscsi", "iscsiInterface", "default"),
    ("rbd", "keyring", "/etc/ceph/keyring"),
    ("rbd", "pool", "rbd"),
    ("rbd", "user", "admin"),
    ("scaleIO", "fsType", "xfs"),
    ("scaleIO", "storageMode", "ThinProvisioned"),
];

/// A pod: its spec as in a template, and what only a pod itself gets.
pub(crate) fn pod(object: &mut Fields) {
    part(object, "status");
    let Some(spec) = part(object, "spec") else { return };
    self::spec(spec);
    put(spec, "enableServiceLinks", true);
    let host_network = spec.get("hostNetwork") == Some(&Value::Bool(true));
    for list in ["initContainers", "containers"] {
        for container in items(spec, list) {
            requests_from_limits(container);
            if host_network {
                items(container, "ports").for_each(host_port);
            }
        }
    }
    if let Some(grace) =
        spec.get_mut("terminationGracePeriodSeconds").filter(|grace| grace.as_i64().is_some_and(i64::is_negative))
    {
        *grace = 1.into();
    }
}

/// The template in a workload's spec.
pub(crate) fn template(workload: &mut Fields) {
    let Some(template) = part(workload, "template") else { return };
    part(template, "metadata");
    if let Some(spec) = part(template, "spec") {
        self::spec(spec);
    }
}

fn spec(spec: &mut Fields) {
    put_over_zero(spec, "dnsPolicy", "ClusterFirst");
    put_over_zero(spec, "restartPolicy", "Always");
    put_over_zero(spec, "schedulerName", "default-scheduler");
    put(spec, "terminationGracePeriodSeconds", 30);
    part(spec, "securityContext");
    same_account(spec);
    items(spec, "volumes").for_each(volume);
    for list in CONTAINER_LISTS {
        items(spec, list).for_each(container);
    }
}

/// `serviceAccount` is the old name of `serviceAccountName`; both are always served.
fn same_account(spec: &mut Fields) {
    let name = spec.get("serviceAccountName").or_else(|| spec.get("serviceAccount")).cloned();
    if let Some(name) = name.filter(|name| name != "") {
        put_over_zero(spec, "serviceAccountName", name.clone());
        spec.insert("serviceAccount".into(), name);
    }
}

fn container(container: &mut Fields) {
    let policy = pull_policy(container.get("image").and_then(Value::as_str).unwrap_or_default());
    put_over_zero(container, "imagePullPolicy", policy);
    put_over_zero(container, "terminationMessagePath", "/dev/termination-log");
    put_over_zero(container, "terminationMessagePolicy", "File");
    part(container, "resources");
    items(container, "ports").for_each(|port| put_over_zero(port, "protocol", "TCP"));
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = existing(container, name) {
            self::probe(probe);
        }
    }
    if let Some(lifecycle) = existing(container, "lifecycle") {
        for hook in ["postStart", "preStop"] {
            if let Some(hook) = existing(lifecycle, hook) {
                http_get(hook);
            }
        }
    }
    for variable in items(container, "env") {
        if let Some(source) = existing(variable, "valueFrom") {
            downward(source);
            existing(source, "fileKeyRef").into_iter().for_each(|file| put(file, "optional", false));
        }
    }
}

fn pull_policy(image: &str) -> &'static str {
    if is_latest(image) { "Always" } else { "IfNotPresent" }
}

/// Whether an image is asked for by the tag `latest`, which no tag and no digest means too.
fn is_latest(image: &str) -> bool {
    let (name, digest) = image.split_once('@').map_or((image, None), |(name, digest)| (name, Some(digest)));
    let last = name.rsplit('/').next().unwrap_or(name);
    // What is no reference has no tag.
    let repository = last.split(':').next().unwrap_or(last);
    if repository.is_empty()
        || repository.len() > REPOSITORY_MAX
        || !repository.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-'))
    {
        return false;
    }
    match last.rsplit_once(':') {
        Some((_, tag)) => tag == "latest",
        None => digest.is_none(),
    }
}

fn probe(probe: &mut Fields) {
    for (field, value) in
        [("timeoutSeconds", 1), ("periodSeconds", 10), ("successThreshold", 1), ("failureThreshold", 3)]
    {
        put_over_zero(probe, field, value);
    }
    http_get(probe);
    if let Some(grpc) = existing(probe, "grpc") {
        put(grpc, "service", "");
    }
}

fn http_get(handler: &mut Fields) {
    if let Some(get) = existing(handler, "httpGet") {
        put_over_zero(get, "path", "/");
        put_over_zero(get, "scheme", "HTTP");
    }
}

/// `fieldRef` and `resourceFieldRef`, wherever they stand.
fn downward(source: &mut Fields) {
    if let Some(field) = existing(source, "fieldRef") {
        put_over_zero(field, "apiVersion", "v1");
    }
    if let Some(field) = existing(source, "resourceFieldRef") {
        put(field, "divisor", "0");
    }
}

fn volume(volume: &mut Fields) {
    if volume.keys().all(|key| key == "name") {
        volume.insert("emptyDir".into(), json!({}));
    }
    for source in ["secret", "configMap", "downwardAPI", "projected"] {
        if let Some(source) = existing(volume, source) {
            put(source, "defaultMode", 0o644);
        }
    }
    volume_source(volume);
    if let Some(image) = existing(volume, "image") {
        let policy = pull_policy(image.get("reference").and_then(Value::as_str).unwrap_or_default());
        put_over_zero(image, "pullPolicy", policy);
    }
    if let Some(api) = existing(volume, "downwardAPI") {
        items(api, "items").for_each(downward);
    }
    if let Some(projected) = existing(volume, "projected") {
        items(projected, "sources").for_each(projection);
    }
    if let Some(claim) = existing(volume, "ephemeral").and_then(|source| existing(source, "volumeClaimTemplate")) {
        part(claim, "metadata");
        part(claim, "spec").into_iter().for_each(|spec| put(spec, "volumeMode", "Filesystem"));
    }
}

fn projection(source: &mut Fields) {
    if let Some(token) = existing(source, "serviceAccountToken") {
        put(token, "expirationSeconds", 3600);
    }
    if let Some(api) = existing(source, "downwardAPI") {
        items(api, "items").for_each(downward);
    }
}

/// What is limited but not requested is requested up to the limit.
fn requests_from_limits(holder: &mut Fields) {
    let Some(resources) = existing(holder, "resources") else { return };
    let Some(Value::Object(limits)) = resources.get("limits").cloned() else { return };
    if let Some(requests) = part(resources, "requests") {
        for (name, limit) in limits {
            put(requests, &name, limit);
        }
    }
}

fn host_port(port: &mut Fields) {
    if let Some(number) = port.get("containerPort").cloned() {
        put_over_zero(port, "hostPort", number);
    }
}

/// The sources that a pod's volume and a persistent volume have alike.
pub(crate) fn volume_source(holder: &mut Fields) {
    for (kind, source) in holder {
        let Some(source) = source.as_object_mut() else { continue };
        OF_SOURCES.iter().filter(|(of, ..)| of == kind).for_each(|(_, field, value)| put(source, field, *value));
        if kind == "azureDisk" {
            put(source, "readOnly", false);
        }
    }
}

/// Completes the pod-level resources of a pod that has any. As in Kubernetes 1.37, this follows mutating admission, so that
/// injected containers count.
///
/// - Huge pages are limited to the containers' total.
/// - A request is the containers' total, or else the pod's limit.
/// - If all containers have a CPU or memory limit, the pod's is their total, or its request if that is larger.
pub fn pod_level_resources(pod: &mut Value) {
    if !crate::strategy::has_pod_level_resources(pod) {
        return;
    }
    let spec = crate::json::at(pod, "/spec");
    let own = |list: &str| crate::json::at(spec, list).as_object().cloned().unwrap_or_default();
    let mut requests = own("/resources/requests");
    let mut limits = own("/resources/limits");
    let total_limits = container_totals(spec, "limits");
    for (name, total) in &total_limits {
        if name.starts_with("hugepages-") && !requests.contains_key(name) {
            put(&mut limits, name, total.clone());
        }
    }
    let total_requests = container_totals(spec, "requests");
    let total_requests = total_requests.iter().filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory"));
    for (name, amount) in total_requests.chain(limits.iter().filter(|(name, _)| resources::is_of_pods(name))) {
        put(&mut requests, name, amount.clone());
    }
    let amount = |value: &Value| Quantity::parse(value.as_str()?);
    for (name, request) in requests.iter().filter(|(name, _)| resources::is_of_pods(name)) {
        let is_limited = |container: &Value| crate::json::at(container, "/resources/limits").get(name).is_some();
        if let Some(total) = total_limits.get(name).filter(|_| containers(spec).all(is_limited)) {
            put(&mut limits, name, if amount(request) > amount(total) { request.clone() } else { total.clone() });
        }
    }
    let Some(own) = pod.pointer_mut("/spec/resources").and_then(Value::as_object_mut) else { return };
    for (list, amounts) in [("requests", requests), ("limits", limits)] {
        if !amounts.is_empty() {
            own.insert(list.to_owned(), amounts.into());
        }
    }
}

/// The containers' totals of the `requests` or `limits`, each with the suffixes of the first container that has it.
fn container_totals(spec: &Value, list: &str) -> Fields {
    let totals = resources::together(&Field::root(spec), list);
    let amounts = containers(spec).filter_map(|container| container.get("resources")?.get(list)?.as_object());
    let mut formatted = Fields::new();
    for (name, amount) in amounts.flatten() {
        let family = amount.as_str().and_then(Quantity::parse_with_family).map(|(_, family)| family);
        let total = totals.get(name.as_str()).zip(family).map(|(total, family)| total.format(family));
        if let Some(total) = total.as_deref().and_then(Quantity::canonical) {
            put(&mut formatted, name, total);
        }
    }
    formatted
}

fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    crate::json::list(spec, "/containers").iter().chain(crate::json::list(spec, "/initContainers"))
}

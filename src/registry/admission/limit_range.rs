//! `LimitRanger`: applies the default resources of a namespace's LimitRanges to containers, and enforces their minimum and
//! maximum on containers, pods and PersistentVolumeClaims.

use async_trait::async_trait;
use serde_json::{Map, Value, json};

use super::plugin::{Admission, Reinvocation};
use super::projection::ConfigProjection;
use super::request::AdmissionRequest;
use shoal_kube::json::list;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::Quantity;
use shoal_plan::pod::compute::ComputeResources;

/// Says on a pod what was set.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";
/// Most faults that a client is told.
const MAX_FAULTS: usize = 100;
const CLAIM_REQUESTS: &str = "/spec/resources/requests";
const CONTAINERS: [(&str, &str); 2] = [("containers", "container"), ("initContainers", "init container")];

/// The admission plugin.
pub struct LimitRanger {
    /// The items of each LimitRange.
    ranges: ConfigProjection<Vec<Value>>,
}

impl LimitRanger {
    pub fn new() -> Self {
        Self { ranges: ConfigProjection::new(id::LIMIT_RANGES, |range| Some(list(&range, "/spec/limits").to_vec())) }
    }
}

#[async_trait]
impl Admission for LimitRanger {
    fn name(&self) -> &'static str {
        "LimitRanger"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates(id::PODS)
            || (request.subresource == Some("resize") && request.resource.id == id::PODS)
            || request.creates(id::PERSISTENT_VOLUME_CLAIMS)
            || request.updates(id::PERSISTENT_VOLUME_CLAIMS)
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        if request.resource.id == id::PODS {
            let ranges = self.ranges.get(request.store, request.namespace)?;
            let limits: Vec<&Value> = ranges.iter().flat_map(|(_, items)| items).collect();
            if !limits.is_empty() {
                set_defaults(object, &limits);
            }
        }
        Ok(())
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        // Kubernetes checks every update. A claim that is older than its LimitRange could then never be bound.
        let checked = if request.resource.id == id::PODS { "/spec" } else { CLAIM_REQUESTS };
        if request.old.is_some_and(|old| old.pointer(checked) == object.pointer(checked)) {
            return Ok(());
        }
        let check = if request.resource.id == id::PODS { faults } else { claim_faults };
        let ranges = self.ranges.get(request.store, request.namespace)?;
        let limits = ranges.iter().flat_map(|(_, items)| items);
        let violations: Vec<String> = limits.flat_map(|limit| check(object, limit)).take(MAX_FAULTS).collect();
        match violations.as_slice() {
            [] => Ok(()),
            [one] => Err(request.forbidden(object, one)),
            all => Err(request.forbidden(object, &format!("[{}]", all.join(", ")))),
        }
    }
}

/// Unlike for containers, both `min` and `max` apply to the request.
fn claim_faults(claim: &Value, limit: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for (field, word) in [("min", "minimum"), ("max", "maximum")] {
        for (name, text) in of_type(limit, "PersistentVolumeClaim", field).into_iter().flatten() {
            let Some(text) = text.as_str() else { continue };
            let Some(bound) = Quantity::parse(text) else { continue };
            let rule = format!("{word} {name} usage per PersistentVolumeClaim is {text}");
            let is_violated = |amount: Quantity| if field == "min" { amount < bound } else { amount > bound };
            match claim.pointer(CLAIM_REQUESTS).and_then(|requests| requests.get(name)?.as_str()) {
                None => found.push(format!("{rule}.  No request is specified")),
                Some(request) if Quantity::parse(request).is_some_and(is_violated) => {
                    found.push(format!("{rule}, but request is {request}"));
                }
                Some(_) => {}
            }
        }
    }
    found
}

fn set_defaults(pod: &mut Value, limits: &[&Value]) {
    let mut set = Vec::new();
    for (list, what) in CONTAINERS {
        let containers = pod.pointer_mut(&format!("/spec/{list}")).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten().filter_map(Value::as_object_mut) {
            let name = container.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
            for (part, field, told) in [("requests", "defaultRequest", "request"), ("limits", "default", "limit")] {
                let names: Vec<String> =
                    limits.iter().flat_map(|limit| fill(container, part, of_type(limit, "Container", field))).collect();
                if !names.is_empty() {
                    set.push(format!("{} {told} for {what} {name}", names.join(", ")));
                }
            }
        }
    }
    if set.is_empty() {
        return;
    }
    if let Some(metadata) = pod.get_mut("metadata").and_then(Value::as_object_mut) {
        let annotations = metadata.entry("annotations").or_insert_with(|| json!({}));
        if let Some(annotations) = annotations.as_object_mut() {
            annotations.insert(ANNOTATION.into(), format!("LimitRanger plugin set: {}", set.join("; ")).into());
        }
    }
}

/// A field of a limit, where that is about things of this type.
fn of_type<'v>(limit: &'v Value, kind: &str, field: &str) -> Option<&'v Map<String, Value>> {
    limit.get(field).filter(|_| limit.get("type").is_some_and(|one| one == kind)).and_then(Value::as_object)
}

/// Sets the amounts that a container does not say; which.
fn fill(container: &mut Map<String, Value>, part: &str, amounts: Option<&Map<String, Value>>) -> Vec<String> {
    let Some(amounts) = amounts else { return Vec::new() };
    let resources = container.entry("resources").or_insert_with(|| json!({})).as_object_mut();
    let known = resources.and_then(|all| all.entry(part).or_insert_with(|| json!({})).as_object_mut());
    let Some(known) = known else { return Vec::new() };
    let missing: Vec<(String, Value)> =
        amounts.iter().filter(|(name, _)| !known.contains_key(*name)).map(|(n, v)| (n.clone(), v.clone())).collect();
    known.extend(missing.iter().cloned());
    missing.into_iter().map(|(name, _)| name).collect()
}

fn faults(pod: &Value, limit: &Value) -> Vec<String> {
    let containers = |list: &str| pod.pointer(&format!("/spec/{list}")).and_then(Value::as_array).into_iter().flatten();
    match limit.get("type").and_then(Value::as_str) {
        Some("Container") => {
            let all = CONTAINERS.iter().flat_map(|(list, _)| containers(list));
            all.flat_map(|container| judge("Container", limit, &ComputeResources::of_container(container))).collect()
        }
        Some("Pod") => judge("Pod", limit, &ComputeResources::of_pod(pod)),
        _ => Vec::new(),
    }
}

/// In the words of Kubernetes. What must be there for a bound to hold is the request for a least, the limit for a most.
fn judge(kind: &str, limit: &Value, ComputeResources { requests, limits }: &ComputeResources) -> Vec<String> {
    let mut found = Vec::new();
    for (field, word, first, second) in [
        ("min", "minimum", (requests, "request"), (limits, "limit")),
        ("max", "maximum", (limits, "limit"), (requests, "request")),
    ] {
        let bounds = limit.get(field).and_then(Value::as_object).into_iter().flatten();
        for (name, text) in bounds {
            let Some(bound) = text.as_str().and_then(Quantity::parse) else { continue };
            let text = text.as_str().unwrap_or_default();
            let says = format!("{word} {name} usage per {kind} is {text}");
            let breaks = |amount: &Quantity| if field == "min" { *amount < bound } else { *amount > bound };
            let broken = [first, second].into_iter().find_map(|(amounts, what)| {
                amounts.get(name).filter(|amount| breaks(amount)).map(|amount| (what, *amount))
            });
            if !first.0.contains_key(name) {
                found.push(format!("{says}.  No {} is specified", first.1));
            } else if let Some((what, amount)) = broken {
                let family = Quantity::parse_with_family(text).map(|(_, family)| family).unwrap_or_default();
                found.push(format!("{says}, but {what} is {}", amount.format(family)));
            }
        }
    }
    let ratios = limit.get("maxLimitRequestRatio").and_then(Value::as_object).into_iter().flatten();
    found.extend(
        ratios.filter_map(|(name, most)| ratio(kind, name, most.as_str()?, (requests.get(name), limits.get(name)))),
    );
    found
}

/// How many times the request a limit is, against the most that it may be.
fn ratio(
    kind: &str,
    name: &str,
    most: &str,
    (request, limit): (Option<&Quantity>, Option<&Quantity>),
) -> Option<String> {
    let says = format!("{name} max limit to request ratio per {kind} is {most}");
    let set = |amount: Option<&Quantity>| amount.copied().filter(|amount| *amount != Quantity::ZERO);
    let Some(request) = set(request) else {
        return Some(format!("{says}, but no request is specified or request is 0"));
    };
    let Some(limit) = set(limit) else { return Some(format!("{says}, but no limit is specified or limit is 0")) };
    let (ratio, most) = (limit.times(request)?, Quantity::parse(most)?.times(Quantity::from_units(1))?);
    (ratio > most).then(|| format!("{says}, but provided ratio is {ratio:.6}"))
}

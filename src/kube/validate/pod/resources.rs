//! Resources that containers, and pods as a whole, ask for.

use std::collections::{BTreeMap, BTreeSet};

use super::Context;
use super::containers::is_sidecar;
use crate::validate::causes::{Causes, Limit};
use crate::validate::field::Field;
use crate::validate::syntax;
use shoal_model::Quantity;

/// How many names of claims a fault lists.
const NAMES_TOLD_MAX: usize = 20;

/// Resources that Kubernetes counts, wherever they may stand.
const STANDARD: &[&str] = &[
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "storage",
    "requests.storage",
    "services.nodeports",
    "services.loadbalancers",
];
/// Of these there are only whole ones.
const COUNTED: &[&str] = &[
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];
const OF_CONTAINERS: &[&str] = &["cpu", "memory", "ephemeral-storage"];
const HUGE_PAGES: &str = "hugepages-";

/// What a container asks for.
pub fn of_container(resources: &Field, pod: &Context, found: &mut Causes) {
    requirements(resources, container_name, found);
    claims(&resources.get("claims"), pod, found);
}

/// What a pod needs beside its containers.
pub fn overhead(overhead: &Field, found: &mut Causes) {
    amounts(&overhead.get("limits").holding(overhead.value()), container_name, found);
}

/// What a pod asks for all its containers together.
pub fn of_pod(spec: &Field, pod: &Context, found: &mut Causes) {
    let resources = spec.get("resources");
    if !resources.is_set() {
        return;
    }
    if pod.os == "windows" {
        return found.forbidden(&resources, "may not be set for a windows pod");
    }
    let claims = resources.get("claims");
    if claims.is_set() {
        found.forbidden(&claims, "claims may not be set for Resources at pod-level");
    }
    requirements(&resources, pod_name, found);
    self::claims(&claims, pod, found);
    let (requests, limits) = (resources.get("requests"), resources.get("limits"));
    for (name, sum) in together(spec, "requests") {
        let request = requests.entry(name);
        if request.quantity().is_some_and(|asked| asked < sum) {
            let why = format!("must be greater than or equal to aggregate container requests of {sum}");
            found.invalid(&request, &why);
        }
    }
    for (name, sum) in together(spec, "limits").into_iter().filter(|(name, _)| name.starts_with(HUGE_PAGES)) {
        let limit = limits.entry(name);
        if limit.quantity().is_some_and(|most| most < sum) {
            let sum = sum.format(shoal_model::quantity::Family::Binary);
            found.invalid(&limit, &format!("must be greater than or equal to aggregate container limits of {sum}"));
        }
    }
    for container in spec.get("containers").items() {
        for (name, limit) in container.get("resources").get("limits").entries() {
            let most = limits.entry(name);
            if most.quantity().zip(limit.quantity()).is_some_and(|(most, limit)| limit > most) {
                found.invalid(&limit, &format!("must be less than or equal to pod limits of {}", most.text()));
            }
        }
    }
}

/// What all containers ask for at a time: those that run together, or an init container with the sidecars before it.
pub fn together<'v>(spec: &Field<'v, '_>, part: &str) -> BTreeMap<&'v str, Quantity> {
    type Sums<'a> = BTreeMap<&'a str, Quantity>;
    let add = |sums: &mut Sums<'v>, container: &Field<'v, '_>| {
        for (name, amount) in container.get("resources").get(part).entries() {
            let sum = sums.entry(name).or_default();
            *sum = *sum + amount.quantity().unwrap_or_default();
        }
    };
    let (mut running, mut sidecars, mut most) = (Sums::new(), Sums::new(), Sums::new());
    spec.get("containers").items().for_each(|container| add(&mut running, &container));
    for container in spec.get("initContainers").items() {
        // `most` already covers the sidecars for the resources that this container does not name.
        for (name, amount) in container.get("resources").get(part).entries() {
            let sum = sidecars.get(name).copied().unwrap_or_default() + amount.quantity().unwrap_or_default();
            let peak = most.entry(name).or_default();
            *peak = sum.max(*peak);
        }
        if is_sidecar(&container) {
            add(&mut running, &container);
            add(&mut sidecars, &container);
        }
    }
    for (name, amount) in running {
        let peak = most.entry(name).or_default();
        *peak = amount.max(*peak);
    }
    most
}

type NameRule = fn(&Field, &str, &mut Causes);

/// Limits and requests, which go together.
fn requirements(resources: &Field, name_rule: NameRule, found: &mut Causes) {
    let (limits, requests) = (resources.get("limits"), resources.get("requests"));
    amounts(&limits, name_rule, found);
    for (name, request) in requests.entries() {
        amount(name, &request, name_rule, found);
        let limit = limits.entry(name);
        let fixed = !may_overcommit(name);
        match (request.quantity(), limit.quantity()) {
            (Some(asked), Some(most)) if fixed && asked != most => {
                let why = format!("must be equal to {name} limit of {}", limit.text());
                found.invalid_as(&requests, request.text(), &why);
            }
            (Some(asked), Some(most)) if asked > most => {
                let why = format!("must be less than or equal to {name} limit of {}", limit.text());
                found.invalid_as(&requests, request.text(), &why);
            }
            (_, None) if fixed => found.required(&limits, "Limit must be set for non overcommitable resources"),
            _ => {}
        }
    }
    let any =
        |wanted: fn(&str) -> bool| [&limits, &requests].iter().any(|list| list.entries().any(|(name, _)| wanted(name)));
    if any(|name| name.starts_with(HUGE_PAGES)) && !any(|name| matches!(name, "cpu" | "memory")) {
        found.forbidden(resources, "HugePages require cpu or memory");
    }
}

fn amounts(list: &Field, name_rule: NameRule, found: &mut Causes) {
    for (name, value) in list.entries() {
        amount(name, &value, name_rule, found);
    }
}

/// A resource's name and its amount.
fn amount(name: &str, value: &Field, name_rule: NameRule, found: &mut Causes) {
    name_rule(value, name, found);
    quantity(name, value, found);
    let size = name.strip_prefix(HUGE_PAGES).map(|size| Quantity::parse(size).unwrap_or_default());
    let Some((size, amount)) = size.zip(value.quantity()) else { return };
    if size.nano <= 0 || amount.nano % size.nano != 0 {
        found.invalid(value, &format!("{} is not positive integer multiple of {name}", value.text()));
    }
}

/// An amount of a resource, in whatever list it stands.
pub fn quantity(name: &str, value: &Field, found: &mut Causes) {
    let Some(amount) = value.quantity() else { return };
    if amount.nano < 0 {
        found.invalid(value, "must be greater than or equal to 0");
    }
    let counted = COUNTED.contains(&name) || is_extended(name);
    if counted && amount != Quantity::from_units(amount.units()) {
        found.invalid(value, "must be an integer");
    }
}

/// Any resource: one that Kubernetes counts, or one with a domain of its own.
pub fn any_name(field: &Field, name: &str, found: &mut Causes) {
    let before = found.len();
    found.syntax_of(field, name, syntax::qualified_name);
    let huge = name.strip_prefix("requests.").unwrap_or(name).starts_with(HUGE_PAGES);
    if found.len() == before && !name.contains('/') && !STANDARD.contains(&name) && !huge {
        found.invalid_as(field, name, "must be a standard resource type or fully qualified");
    }
}

/// What a quota can limit: a resource that Kubernetes counts, the objects of any kind, or a node's devices.
pub fn quota_name(field: &Field, name: &str, found: &mut Causes) {
    any_name(field, name, found);
    if !name.contains('/') && !is_standard(name) {
        found.invalid_as(field, name, "must be a standard resource for quota");
    }
}

/// Whether Kubernetes itself counts it for quotas.
pub fn is_standard(name: &str) -> bool {
    let huge = name.strip_prefix("requests.").unwrap_or(name).starts_with(HUGE_PAGES);
    huge || name != "storage" && STANDARD.contains(&name)
}

/// A resource that containers ask for.
pub fn container_name(field: &Field, name: &str, found: &mut Causes) {
    any_name(field, name, found);
    if !name.contains('/') {
        if !OF_CONTAINERS.contains(&name) && !name.starts_with(HUGE_PAGES) {
            found.invalid_as(field, name, "must be a standard resource for containers");
        }
    } else if !is_native(name) && !is_extended(name) {
        found.invalid_as(field, name, "doesn't follow extended resource name standard");
    }
}

fn pod_name(field: &Field, name: &str, found: &mut Causes) {
    let before = found.len();
    any_name(field, name, found);
    if found.len() == before && !is_of_pods(name) {
        found.not_supported_as(field, &name.into(), &["cpu", HUGE_PAGES, "memory"]);
    }
}

/// Whether Kubernetes itself defines the resource.
pub fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Whether a node's devices or the like are meant, which a plugin counts.
pub fn is_extended(name: &str) -> bool {
    !is_native(name) && !name.starts_with("requests.") && syntax::qualified_name(&format!("requests.{name}")).is_empty()
}

/// Whether more may be promised than there is.
pub fn may_overcommit(name: &str) -> bool {
    is_native(name) && !name.starts_with(HUGE_PAGES)
}

/// Claims of a container: each once, and one of the pod's.
fn claims(claims: &Field, pod: &Context, found: &mut Causes) {
    // The requests of each claim that are taken; an empty one takes the claim as a whole.
    let mut seen: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for claim in claims.items() {
        let (name, request) = (claim.get("name"), claim.get("request"));
        if name.is_empty() {
            found.required(&claim, "");
            continue;
        }
        found.limit(&request, Limit::Text(syntax::label_name));
        let taken = seen.entry(name.text()).or_default();
        if taken.contains("") || request.is_empty() && !taken.is_empty() || !taken.insert(request.text()) {
            found.duplicate_as(&claim, name.text());
        }
        if !pod.claims.contains(name.text()) {
            let names: Vec<&str> = pod.claims.iter().copied().take(NAMES_TOLD_MAX).collect();
            let which = if names.is_empty() { " which is empty".to_owned() } else { format!(": {}", names.join(", ")) };
            found.not_found_among(
                &claim,
                name.text(),
                &format!("must be one of the names in pod.spec.resourceClaims{which}"),
            );
        }
    }
}

/// What happens to a container whose resources change: each resource once.
pub fn resize_policy(policies: &Field, pod: &Context, found: &mut Causes) {
    let mut seen = BTreeSet::new();
    for policy in policies.items() {
        let (name, restart) = (policy.get("resourceName"), policy.get("restartPolicy"));
        if !seen.insert(name.text()) {
            found.duplicate_as(&policy, name.text());
        }
        // Kubernetes tells these on the list.
        found.limit(&policies.holding(name.value()), Limit::Choice(&["cpu", "memory"]));
        found.limit(&policies.holding(restart.value()), Limit::Choice(&["NotRequired", "RestartContainer"]));
        if pod.restart_policy == "Never" && restart.text() != "NotRequired" {
            found.invalid_as(policies, restart.text(), "must be 'NotRequired' when pod `restartPolicy` is 'Never'");
        }
    }
}

/// Whether a pod as a whole can ask for the resource.
pub fn is_of_pods(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with(HUGE_PAGES)
}

//! Builds the `status.allocation` of a claim from the devices that the search chose.

use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult, DeviceClaim, DeviceRequestAllocationResult,
};
use rand::Rng;

use super::capacity;
use super::pool::Reach;
use super::request::{Alternative, Requests};
use super::search::Pick;
use shoal_model::{CollectTree as _, Timestamp, Uid};
use shoal_plan::write;

/// One allocation for each of [`Requests::claims`].
pub(super) fn allocations(
    requests: &Requests,
    picks: &[Pick<'_>],
    node: &str,
    now: Timestamp,
    rng: &mut dyn Rng,
) -> Vec<AllocationResult> {
    let with_alternative = |pick| Some((alternative_of(requests, pick)?, pick));
    let picks: Vec<(&Alternative, &Pick<'_>)> = picks.iter().filter_map(with_alternative).collect();
    let allocate = |(at, claim): (usize, &DeviceClaim)| {
        let own: Vec<_> = picks.iter().filter(|(alternative, _)| alternative.claim == at).copied().collect();
        let results = own.iter().map(|(alternative, pick)| result(alternative, pick, rng)).collect();
        let mut chosen: Vec<&Alternative> = own.iter().map(|(alternative, _)| *alternative).collect();
        chosen.dedup_by(|a, b| a.name == b.name);
        AllocationResult {
            allocation_timestamp: Some(write::time(now)),
            devices: Some(DeviceAllocationResult { config: listed(config(claim, &chosen)), results: listed(results) }),
            node_selector: node_selector(own.iter().map(|(_, pick)| *pick), node),
        }
    };
    requests.claims.iter().enumerate().map(allocate).collect()
}

fn alternative_of<'r>(requests: &'r Requests, pick: &Pick<'_>) -> Option<&'r Alternative> {
    requests.all.get(pick.request)?.get(pick.alternative)
}

fn result(alternative: &Alternative, pick: &Pick<'_>, mut rng: &mut dyn Rng) -> DeviceRequestAllocationResult {
    let device = &pick.device.spec;
    let is_shared = pick.device.is_shareable();
    let consumed = if is_shared { capacity::consumption(device, &alternative.capacity).and_then(listed) } else { None };
    DeviceRequestAllocationResult {
        request: alternative.name.clone(),
        driver: pick.pool.id.0.to_string(),
        pool: pick.pool.id.1.to_string(),
        device: device.name.clone(),
        admin_access: alternative.is_admin.then_some(true),
        tolerations: listed(alternative.tolerations.clone()),
        binding_conditions: device.binding_conditions.clone(),
        binding_failure_conditions: device.binding_failure_conditions.clone(),
        share_id: is_shared.then(|| Uid::random(&mut rng).to_string()),
        consumed_capacity: consumed
            .map(|all| all.iter().map(|one| (one.name.to_owned(), one.amount.to_wire())).collect_tree()),
        ..DeviceRequestAllocationResult::default()
    }
}

/// The configuration of each class once, and then the entries of the claim that apply to a chosen alternative.
fn config(claim: &DeviceClaim, chosen: &[&Alternative]) -> Vec<DeviceAllocationConfiguration> {
    // An entry that applies to all requests lists none.
    let entry = |source: &str, names: &[String], opaque| DeviceAllocationConfiguration {
        source: source.to_owned(),
        requests: (!chosen.iter().all(|one| one.is_among(names))).then(|| names.to_vec()),
        opaque,
    };
    let mut entries = Vec::new();
    for alternative in chosen {
        let of_class = chosen.iter().filter(|other| other.class_name() == alternative.class_name());
        let names: Vec<String> = of_class.map(|other| other.name.clone()).collect();
        if names.first() == Some(&alternative.name) {
            let configs = alternative.class.spec.iter().flat_map(|spec| spec.config.iter().flatten());
            entries.extend(configs.map(|config| entry("FromClass", &names, config.opaque.clone())));
        }
    }
    for config in claim.config.iter().flatten() {
        let names = config.requests.as_deref().unwrap_or_default();
        if names.is_empty() || chosen.iter().any(|one| one.is_among(names)) {
            entries.push(entry("FromClaim", names, config.opaque.clone()));
        }
    }
    entries
}

/// The nodes that can access all the devices. `None` means every node.
fn node_selector<'p, 's: 'p>(picks: impl Iterator<Item = &'p Pick<'s>>, node: &str) -> Option<NodeSelector> {
    let mut fields = Vec::new();
    let mut expressions = Vec::new();
    for pick in picks {
        let binds_to_node = pick.device.spec.binds_to_node == Some(true);
        let terms = match pick.pool.reaches.get(pick.device.reach) {
            Some(Reach::AllNodes) if !binds_to_node => continue,
            Some(Reach::Selector(selector)) if !binds_to_node => selector.node_selector_terms.as_slice(),
            _ => &[],
        };
        let [term] = terms else {
            let values = Some(vec![node.to_owned()]);
            fields = vec![NodeSelectorRequirement { key: "metadata.name".into(), operator: "In".into(), values }];
            expressions.clear();
            break;
        };
        add_new(&mut fields, term.match_fields.as_deref());
        add_new(&mut expressions, term.match_expressions.as_deref());
    }
    let term = NodeSelectorTerm { match_fields: listed(fields), match_expressions: listed(expressions) };
    (term != NodeSelectorTerm::default()).then(|| NodeSelector { node_selector_terms: vec![term] })
}

fn add_new(known: &mut Vec<NodeSelectorRequirement>, more: Option<&[NodeSelectorRequirement]>) {
    for requirement in more.unwrap_or_default() {
        if !known.contains(requirement) {
            known.push(requirement.clone());
        }
    }
}

/// Kubernetes omits empty lists.
fn listed<T>(items: Vec<T>) -> Option<Vec<T>> {
    (!items.is_empty()).then_some(items)
}

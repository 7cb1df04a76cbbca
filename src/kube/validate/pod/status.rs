//! The parts of a pod's status that tell of users, claims and devices.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::containers;
use crate::json;
use crate::validate::causes::{Causes, FieldLimits, Limit};
use crate::validate::field::Field;
use crate::validate::{amounts, names, syntax};
use shoal_model::CollectTree as _;

const ID: Limit = Limit::Between(0, i32::MAX as i64);
const HEALTH: FieldLimits =
    &[("health", Limit::MustBe(&["Healthy", "Unhealthy", "Unknown"])), ("message", Limit::Bytes(1024))];
const NO_CONTAINER: &str = "must match the name of an entry in spec.initContainers.name or spec.containers.name";
const NO_RESOURCE: &str = "must match the extended resource name of an entry in spec.initContainers.resources.requests or spec.containers.resources.requests";

/// A status beside the pod's spec.
pub fn status(spec: &Field, status: &Field, found: &mut Causes) {
    let claims = status.get("resourceClaimStatuses");
    let known: BTreeSet<&str> = spec.get("resourceClaims").items().map(|claim| claim.get("name").text()).collect_tree();
    for claim in claims.items() {
        if !known.contains(claim.get("name").text()) {
            found.invalid(&claim.get("name"), "must match the name of an entry in `spec.resourceClaims`");
        }
        found.limit(&claim.get("resourceClaimName"), Limit::Given(syntax::subdomain_name));
    }
    amounts::unique_by(&claims, "name", found);
    extended_claim(spec, &status.get("extendedResourceClaimStatus"), found);
    for list in ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"] {
        status.get(list).items().for_each(|one| container(&one, list.starts_with("ephemeral"), found));
    }
}

fn container(status: &Field, is_ephemeral: bool, found: &mut Causes) {
    let (user, allocated) = (status.get("user"), status.get("allocatedResourcesStatus"));
    let linux = user.get("linux");
    found.limits(&linux, &[("uid", Limit::Between(0, u32::MAX as i64)), ("gid", ID)]);
    linux.get("supplementalGroups").items().for_each(|group| found.limit(&group, ID));
    if is_ephemeral && !allocated.is_empty() {
        return found.forbidden(&allocated, "must not be specified in container status");
    }
    for resource in allocated.items() {
        let devices = resource.get("resources");
        devices.items().for_each(|device| found.limits(&device, HEALTH));
        amounts::unique_by(&devices, "resourceID", found);
    }
}

fn extended_claim(spec: &Field, claim: &Field, found: &mut Causes) {
    if !claim.is_set() {
        return;
    }
    let (mappings, mut seen) = (claim.get("requestMappings"), BTreeSet::new());
    if mappings.is_empty() {
        found.required(&mappings, "at least one request mapping is required");
    }
    let mut requests: BTreeMap<&str, &Value> = BTreeMap::new();
    containers::each(spec, |one| {
        _ = requests.insert(one.get("name").text(), json::at(one.value(), "/resources/requests"));
    });
    for mapping in mappings.items() {
        let key @ [container, resource, request] =
            ["containerName", "resourceName", "requestName"].map(|name| mapping.get(name));
        match requests.get(container.text()) {
            None => found.invalid(&container, NO_CONTAINER),
            Some(asked) if asked.get(resource.text()).is_none() => found.invalid(&resource, NO_RESOURCE),
            Some(_) => {}
        }
        found.syntax_of(&claim.get("requestName"), request.text(), syntax::label_name);
        if !seen.insert(key.map(|part| part.text())) {
            key.iter().for_each(|part| found.duplicate(part));
        }
    }
    names::required(&claim.get("resourceClaimName"), syntax::subdomain_name, found);
}

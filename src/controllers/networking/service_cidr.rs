//! Where services have their addresses from: the range that the cluster was made with as an object, those that are added, and an
//! IPAddress for each address that is taken. The API writes these with the services; here is mended what is not as it should be.

use std::net::IpAddr;
use std::time::Duration;

use rand::Rng;
use serde_json::{Value, json};

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{Cidr, IpRanges, ObjectKey, Timestamp};
use shoal_plan::net::ip_address::{MANAGED_BY, MANAGER, ip_address};
use shoal_plan::net::services::Services;
use shoal_plan::select;
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, write};

/// The object of the cluster's first range.
const FIRST: &str = "kubernetes";
/// Keeps a range until no service has an address of it.
const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// How often it is looked whether an address is still its service's.
const LOOK_AGAIN: Duration = Duration::from_mins(10);

/// Keeps ranges and addresses. Its keys are those of ranges, addresses and services.
#[derive(Debug)]
pub struct ServiceRanges {
    /// The cluster's first range.
    pub range: IpRanges,
}

impl Controller for ServiceRanges {
    fn name(&self) -> &'static str {
        "service-cidr-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::SERVICE_CIDRS, id::IP_ADDRESSES, id::SERVICES])
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        snapshot.keep::<Services>();
    }

    fn initial(&self) -> Vec<ObjectKey> {
        vec![ObjectKey::new(id::SERVICE_CIDRS, "", FIRST)]
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        let mut keys = vec![object.key.clone()];
        if object.key.is(id::IP_ADDRESSES) && snapshot.get(&object.key).is_none() {
            keys.extend(parent(object).ok());
        }
        if !object.key.is(id::SERVICES) {
            let ranges = snapshot.list(id::SERVICE_CIDRS, None).filter(|range| range.is_terminating());
            keys.extend(ranges.map(|range| range.key.clone()));
        }
        keys
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let object = snapshot.get(key).filter(|object| object.is_readable());
        let commands = if key.is(id::SERVICE_CIDRS) {
            match object {
                Some(object) => range(object, snapshot)?,
                None if &*key.name == FIRST => vec![self.first()],
                None => Vec::new(),
            }
        } else {
            match object {
                Some(object) if key.is(id::SERVICES) => missing(object, snapshot),
                Some(object) => orphan(object, snapshot)?.into_iter().collect(),
                None => Vec::new(),
            }
        };
        Ok(Plan { commands, again_after: (key.is(id::IP_ADDRESSES) && object.is_some()).then_some(LOOK_AGAIN) })
    }
}

impl ServiceRanges {
    fn first(&self) -> Command {
        let body = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
            "metadata": { "name": FIRST }, "spec": { "cidrs": self.range.iter().collect::<Vec<_>>() },
        });
        Command::Create { resource: id::SERVICE_CIDRS, namespace: String::new(), body }
    }
}

/// A range is ready while it stays, and goes when its addresses are free or another range has them, too.
fn range(object: &Object, snapshot: &Snapshot) -> Result<Vec<Command>, DecodeError> {
    let mut body = object.value()?;
    let finalizers = object.meta.finalizers.clone().unwrap_or_default();
    let is_kept = finalizers.iter().any(|one| one == FINALIZER);
    if object.is_terminating() {
        if !is_kept || is_used(object, snapshot)? {
            return Ok(Vec::new());
        }
        let others: Vec<&String> = finalizers.iter().filter(|one| *one != FINALIZER).collect();
        if let Some(meta) = body.get_mut("metadata") {
            write::set(meta, "finalizers", json!(others));
        }
        return Ok(vec![write::replace(object, None, body)]);
    }
    if !is_kept {
        if let Some(meta) = body.get_mut("metadata") {
            write::set(meta, "finalizers", json!([&finalizers[..], &[FINALIZER.to_owned()]].concat()));
        }
        return Ok(vec![write::replace(object, None, body)]);
    }
    let conditions = body.pointer("/status/conditions").and_then(Value::as_array).cloned().unwrap_or_default();
    if conditions.iter().any(|one| one.get("type").is_some_and(|kind| kind == "Ready")) {
        return Ok(Vec::new());
    }
    let ready = ("Ready", true, "Ready", "Kubernetes Service CIDR is ready".to_owned());
    let since = object.meta.creation_timestamp.as_ref().map_or(0, |time| time.0.as_microsecond());
    let status = json!({ "conditions": [write::condition(&ready, &conditions, Timestamp(since))] });
    Ok(vec![write::status_fields(object, status)])
}

fn ranges_of(object: &Object) -> Result<Vec<Cidr>, DecodeError> {
    let body = object.value()?;
    let all = body.pointer("/spec/cidrs").and_then(Value::as_array).cloned().unwrap_or_default();
    Ok(all.iter().filter_map(|one| one.as_str()?.parse().ok()).collect())
}

fn is_used(object: &Object, snapshot: &Snapshot) -> Result<bool, DecodeError> {
    let own = ranges_of(object)?;
    let mut others = Vec::new();
    for other in snapshot.list(id::SERVICE_CIDRS, None).filter(|other| other.key != object.key) {
        others.extend(ranges_of(other)?.into_iter().filter(|_| !other.is_terminating()));
    }
    let holds = |ranges: &[Cidr], address: IpAddr| ranges.iter().any(|range| range.contains(address));
    let taken = snapshot.list(id::IP_ADDRESSES, None).filter_map(|one| one.key.name.parse().ok());
    Ok(taken.into_iter().any(|address| holds(&own, address) && !holds(&others, address)))
}

/// Addresses that a service has and no object says: those of older releases.
fn missing(object: &Object, snapshot: &Snapshot) -> Vec<Command> {
    let services = snapshot.projection::<Services>();
    let facts = services.get(&object.key).filter(|_| !object.is_terminating());
    let addresses = facts.into_iter().flat_map(|facts| &facts.addresses).map(ToString::to_string);
    let create = |ip: String| {
        let body = ip_address(&ip, &object.key.namespace, &object.key.name);
        Command::Create { resource: id::IP_ADDRESSES, namespace: String::new(), body }
    };
    addresses.filter(|ip| snapshot.get(&ObjectKey::new(id::IP_ADDRESSES, "", ip)).is_none()).map(create).collect()
}

/// An address that the API has taken for a service which does not have it.
fn orphan(object: &Object, snapshot: &Snapshot) -> Result<Option<Command>, DecodeError> {
    if select::label(object, MANAGED_BY) != Some(MANAGER) || object.is_terminating() {
        return Ok(None);
    }
    let service = parent(object)?;
    let services = snapshot.projection::<Services>();
    let has =
        services.get(&service).is_some_and(|facts| facts.addresses.iter().any(|ip| ip.to_string() == *object.key.name));
    // One that cannot be read may have it.
    let is_unknown = snapshot.get(&service).is_some_and(|service| !service.is_readable());
    Ok((!has && !is_unknown).then(|| write::delete(object)))
}

/// The Service that an IPAddress names.
fn parent(object: &Object) -> Result<ObjectKey, DecodeError> {
    let body = object.value()?;
    let field =
        |name: &str| body.pointer(&format!("/spec/parentRef/{name}")).and_then(Value::as_str).unwrap_or_default();
    Ok(ObjectKey::new(id::SERVICES, field("namespace"), field("name")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::TestCluster;

    fn service(cluster: &mut TestCluster, name: &str, ip: &str) {
        cluster.put(json!({
            "apiVersion": "v1", "kind": "Service", "metadata": { "name": name, "namespace": "shop" },
            "spec": { "clusterIP": ip, "ports": [{ "port": 80 }] },
        }));
    }

    #[test]
    fn every_address_has_its_object_and_a_range_stays_while_it_is_used() {
        let (mut cluster, ranges) = (TestCluster::new(), ServiceRanges { range: "10.96.0.0/16".parse().unwrap() });
        service(&mut cluster, "one", "10.96.0.5");
        service(&mut cluster, "two", "10.97.0.6");
        service(&mut cluster, "none", "None");
        let mut lost = ip_address("10.96.0.9", "shop", "gone");
        lost["metadata"]["uid"] = "x".into();
        cluster.put(lost);
        cluster.put(json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": { "name": "more" },
            "spec": { "cidrs": ["10.97.0.0/16"] },
        }));
        cluster.settle(&[&ranges]);
        assert_eq!(cluster.names(id::IP_ADDRESSES), ["10.96.0.5", "10.97.0.6"]);
        assert_eq!(cluster.names(id::SERVICE_CIDRS), ["kubernetes", "more"]);
        cluster.remove(&ObjectKey::new(id::IP_ADDRESSES, "", "10.96.0.5"));
        cluster.settle(&[&ranges]);
        assert_eq!(cluster.names(id::IP_ADDRESSES), ["10.96.0.5", "10.97.0.6"]);
        let more = ObjectKey::new(id::SERVICE_CIDRS, "", "more");
        let mut body = cluster.value(&more);
        assert_eq!(body["status"]["conditions"][0]["status"], "True");
        body["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        cluster.put(body);
        cluster.settle(&[&ranges]);
        assert_eq!(cluster.value(&more)["metadata"]["finalizers"], json!([FINALIZER]));
        service(&mut cluster, "two", "10.96.0.6");
        let left = cluster.value(&ObjectKey::new(id::IP_ADDRESSES, "", "10.97.0.6"));
        cluster.put(left);
        cluster.settle(&[&ranges]);
        assert_eq!(cluster.names(id::SERVICE_CIDRS), ["kubernetes"]);
    }
}

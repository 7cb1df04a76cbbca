//! Events for services that are valid but cannot be served as written.

use std::collections::BTreeMap;

use rand::Rng;

use super::ingress_warnings;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::net::ingress::index::IngressIndex;
use shoal_plan::net::services::facts::ServiceFacts;
use shoal_plan::net::services::table::max_targets;
use shoal_plan::net::services::{Services, service_key};
use shoal_plan::{Controller, Follows, Plan, Snapshot, write};

/// `ExternalName` services that are followed in search of a loop; DNS follows no more.
const MAX_ALIASES: usize = 8;

/// Writes the events. Its keys are Services and Ingresses.
#[derive(Debug)]
pub struct ServiceWarnings;

impl Controller for ServiceWarnings {
    fn name(&self) -> &'static str {
        "service-warning-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[
            id::SERVICES,
            id::ENDPOINT_SLICES,
            id::INGRESSES,
            id::INGRESS_CLASSES,
            id::NETWORK_POLICIES,
            id::NAMESPACES,
        ])
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        snapshot.keep::<Services>();
        snapshot.keep::<IngressIndex>();
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        service_key(object).into_iter().chain(ingress_warnings::marks(object, snapshot)).collect()
    }

    fn wakes(&self, changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
        ingress_warnings::wakes(changed, snapshot)
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        if key.is(id::INGRESSES) {
            return ingress_warnings::plan(key, snapshot, now);
        }
        let services = snapshot.projection::<Services>();
        let Some((object, facts)) = snapshot.get(key).zip(services.get(key)) else { return Ok(Plan::default()) };
        let warnings = [
            ("ExternalNameLoop", alias_loop(key, &services)),
            ("AddressInUse", shared_address(key, facts, &services)),
            ("TooManyEndpoints", unused_endpoints(key, facts, &services)),
        ];
        let events = warnings.into_iter().filter_map(|(reason, why)| Some(write::event(object, true, reason, why?)));
        Ok(Plan { commands: events.collect(), again_after: None })
    }
}

fn alias_loop(key: &ObjectKey, services: &Services) -> Option<String> {
    let next = |key: &ObjectKey| {
        let labels: Vec<&str> = services.get(key)?.external_name.as_deref()?.split('.').collect();
        let [name, namespace, "svc", ..] = *labels else { return None };
        Some(ObjectKey::new(id::SERVICES, namespace, name))
    };
    let returns = std::iter::successors(next(key), next).take(MAX_ALIASES).any(|alias| alias == *key);
    returns.then(|| "externalName forms a loop back to this Service; DNS lookups of it fail".to_owned())
}

fn shared_address(key: &ObjectKey, facts: &ServiceFacts, services: &Services) -> Option<String> {
    if facts.external.is_empty() {
        return None;
    }
    // The first position of each address and port. The event names the first conflict in the order of the spec.
    let addresses: BTreeMap<_, usize> =
        facts.external.iter().enumerate().rev().map(|(at, ip)| (*ip, at)).collect_tree();
    let ports: BTreeMap<_, usize> =
        facts.ports.iter().enumerate().map(|(at, own)| ((own.protocol, own.port), at)).collect_tree();
    let conflicts = services.all().filter(|(other, _)| *other != key).filter_map(|(other, theirs)| {
        let all = theirs.addresses.iter().chain(&theirs.external).chain(&theirs.balancer);
        let address = all.filter_map(|address| addresses.get(address)).min()?;
        let port = theirs.ports.iter().filter_map(|one| ports.get(&(one.protocol, one.port))).min()?;
        Some((*address, other, *port))
    });
    let (address, other, port) = conflicts.min()?;
    let address = facts.external.get(address)?;
    let port = facts.ports.get(port)?.port;
    Some(format!(
        "Service {}/{} also uses port {port} of {address}; only one of the Services receives that traffic",
        other.namespace, other.name
    ))
}

fn unused_endpoints(key: &ObjectKey, facts: &ServiceFacts, services: &Services) -> Option<String> {
    let most = max_targets(facts);
    let all = services.slices(key).flat_map(|slice| &slice.endpoints);
    let is_cut = !facts.headless && all.filter(|one| one.ready && facts.is_primary(one)).count() > most;
    is_cut.then(|| {
        format!("the Service has {} ports, so only {most} of its endpoints receive connections", facts.ports.len())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::TestCluster;
    use shoal_plan::net::trace::service_table;

    fn service(name: &str, spec: Value) -> Value {
        json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": name, "namespace": "shop" }, "spec": spec })
    }

    fn check(objects: [Value; 2], expect: Option<&str>) -> TestCluster {
        let mut cluster = TestCluster::new();
        for object in objects {
            cluster.put(object);
        }
        cluster.settle(&[&ServiceWarnings]);
        assert_eq!(cluster.events.first().and_then(|event| event.split([' ', ':']).next()), expect);
        cluster
    }

    #[test]
    fn loops_of_names_and_shared_addresses_are_reported() {
        let alias = |name, to: &str| {
            service(name, json!({ "type": "ExternalName", "externalName": format!("{to}.shop.svc.cluster.local") }))
        };
        check([alias("a", "b"), alias("b", "c")], None);
        check([alias("a", "b"), alias("b", "a")], Some("ExternalNameLoop"));
        let at = |name, port: u16| service(name, json!({ "externalIPs": ["192.0.2.1"], "ports": [{ "port": port }] }));
        check([at("a", 80), at("b", 81)], None);
        check([at("a", 80), at("b", 80)], Some("AddressInUse"));
    }

    #[test]
    fn a_huge_service_has_a_bounded_share_of_the_table() {
        for (ports, endpoints, targets, event) in
            [(1, 5000, 5000, None), (1000, 3, 3000, None), (1000, 200, 50_000, Some("TooManyEndpoints"))]
        {
            let ports: Vec<_> = (1..=ports).map(|port| json!({ "name": format!("p{port}"), "port": port })).collect();
            let endpoint = |nth: u32| json!({ "addresses": [format!("10.244.{}.{}", nth / 200, nth % 200)] });
            let meta = json!({ "name": "a", "namespace": "shop", "labels": { "kubernetes.io/service-name": "a" } });
            let slice = json!({
                "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": meta, "addressType": "IPv4",
                "ports": ports, "endpoints": (0..endpoints).map(endpoint).collect::<Vec<_>>(),
            });
            let cluster = check([service("a", json!({ "clusterIP": "10.96.0.9", "ports": ports })), slice], event);
            let table = service_table(&cluster.snapshot, "n");
            assert_eq!(table.all().map(|(_, backends)| backends.targets.len()).sum::<usize>(), targets);
        }
    }

    #[test]
    fn address_conflicts_of_wide_services_name_the_first_address_and_port() {
        let wide = |name: &str, first: u16| {
            let addresses: Vec<_> = (0..2000).rev().map(|n| format!("198.18.{}.{}", n / 200, n % 200)).collect();
            let ports: Vec<_> = (first..first + 2000).map(|n| json!({ "name": format!("p{n}"), "port": n })).collect();
            service(name, json!({ "externalIPs": addresses, "ports": ports }))
        };
        check([wide("a", 1), wide("b", 2001)], None);
        let cluster = check([wide("a", 1), wide("b", 1999)], Some("AddressInUse"));
        assert!(cluster.events[0].contains("port 1999 of 198.18.9.199;"), "{:?}", cluster.events);
    }
}

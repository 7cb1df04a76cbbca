//! Where Ingresses are reached: the addresses of the nodes whose proxies listen.

pub mod role;

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::networking::v1::Ingress;
use rand::Rng;
use serde_json::{Value, json};

use crate::core::load_balancer::address_of;
use k8s_openapi::api::core::v1::Node;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, IpFamily, ObjectKey, Timestamp};
use shoal_plan::net::ingress::{CLASS_ANNOTATION, CONTROLLER, NGINX_CLASS, NGINX_CONTROLLER, has_controller, is_ours};
use shoal_plan::select;
use shoal_plan::{Controller, Follows, Plan, Snapshot, write};

/// What a node says of itself while its proxy listens: the ports.
pub const LISTENS: &str = "shoal.dev/ingress-ports";
/// Maximum number of Ingresses that share one pass over the Nodes.
const BATCH: usize = 64;

/// Keeps the status of Ingresses.
#[derive(Debug, Default)]
pub struct IngressStatus;

/// The part of an Ingress that the controller reads after each change of a Node. A typed view would take kilobytes.
struct IngressSummary {
    /// The addresses in its status, sorted.
    addresses: Box<[IpAddr]>,
    has_nginx_class: bool,
}

impl Controller for IngressStatus {
    fn name(&self) -> &'static str {
        "ingress-status-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::INGRESSES, id::INGRESS_CLASSES, id::NODES])
    }

    fn marks(&self, object: &Object, _snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::INGRESSES) { vec![object.key.clone()] } else { Vec::new() }
    }

    fn wakes(&self, changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
        if changed.iter().all(|object| object.key.is(id::INGRESSES)) {
            return Vec::new();
        }
        snapshot.list(id::INGRESSES, None).map(|ingress| ingress.key.clone()).collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        plan(key, snapshot, &proxy_addresses(snapshot)?)
    }

    fn batch(&self) -> usize {
        BATCH
    }

    fn reconcile_batch(
        &self,
        keys: &[ObjectKey],
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Vec<Result<Plan, DecodeError>> {
        let addresses = proxy_addresses(snapshot);
        keys.iter().map(|key| plan(key, snapshot, addresses.as_ref().map_err(Clone::clone)?)).collect()
    }
}

fn plan(key: &ObjectKey, snapshot: &Snapshot, addresses: &BTreeSet<IpAddr>) -> Result<Plan, DecodeError> {
    let Some(object) = snapshot.get(key).filter(|object| object.is_readable()) else { return Ok(Plan::default()) };
    let summary = object.derive(summarize)?;
    let none = BTreeSet::new();
    let wanted = if snapshot.ingress_settings().is_enabled && is_ours(object, snapshot) {
        addresses
    } else if is_abandoned(object, &summary, snapshot) {
        &none
    } else {
        return Ok(Plan::default());
    };
    if wanted.iter().eq(&summary.addresses) {
        return Ok(Plan::default());
    }
    let ingress: Vec<Value> = wanted.iter().map(|ip| json!({ "ip": ip.to_string() })).collect();
    let balancer = if ingress.is_empty() { json!({}) } else { json!({ "ingress": ingress }) };
    Ok(Plan::of(vec![write::status(object, &json!({ "loadBalancer": balancer }), &[])?]))
}

/// Whether an Ingress that the proxy does not serve has a class of Shoal. Another controller's status is never cleared.
fn is_abandoned(object: &Object, summary: &IngressSummary, snapshot: &Snapshot) -> bool {
    if !summary.has_nginx_class {
        return is_ours(object, snapshot);
    }
    let class = snapshot.get(&ObjectKey::new(id::INGRESS_CLASSES, "", NGINX_CLASS));
    class.is_some_and(|class| has_controller(class, NGINX_CONTROLLER) || has_controller(class, CONTROLLER))
}

fn proxy_addresses(snapshot: &Snapshot) -> Result<BTreeSet<IpAddr>, DecodeError> {
    let mut addresses = BTreeSet::new();
    for node in role::chosen_nodes(snapshot).filter(|node| select::annotation(node, LISTENS).is_some()) {
        let node = node.view::<Node>()?;
        addresses.extend(IpFamily::ALL.into_iter().filter_map(|family| address_of(&node, family)));
    }
    Ok(addresses)
}

fn summarize(object: &Object) -> Result<IngressSummary, DecodeError> {
    let ingress = object.typed::<Ingress>()?;
    let class = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref());
    let has_nginx_class = class.or_else(|| select::annotation(object, CLASS_ANNOTATION)) == Some(NGINX_CLASS);
    Ok(IngressSummary { addresses: shown(&ingress).into_iter().collect(), has_nginx_class })
}

fn shown(ingress: &Ingress) -> BTreeSet<IpAddr> {
    let balancer = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let all = balancer.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
    all.iter().filter_map(|one| one.ip.as_deref()?.parse().ok()).collect_tree()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::kubernetes_service::ApiServers;
    use crate::networking::ingress_class::OwnIngressClass;
    use crate::networking::ingress_class::tests::configure;
    use crate::tests::TestCluster;

    #[test]
    fn ingresses_show_the_nodes_whose_proxies_listen() {
        let mut cluster = TestCluster::new();
        for (name, ip, listens) in [("a", "192.0.2.1", true), ("b", "192.0.2.2", false)] {
            let annotations = if listens { json!({ LISTENS: "80,443" }) } else { json!({}) };
            cluster.put(json!({
                "apiVersion": "v1", "kind": "Node", "metadata": { "name": name, "annotations": annotations },
                "status": {
                    "addresses": [{ "type": "InternalIP", "address": ip }],
                    "conditions": [{ "type": "Ready", "status": "True" }],
                },
            }));
        }
        let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
        cluster.put(json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": { "name": "web", "namespace": "shop" },
            "spec": { "defaultBackend": backend },
        }));
        cluster.settle(&[&OwnIngressClass, &IngressStatus]);
        let value = cluster.value(&ObjectKey::new(id::INGRESSES, "shop", "web"));
        assert_eq!(value["status"]["loadBalancer"]["ingress"], json!([{ "ip": "192.0.2.1" }]));
        assert_eq!(cluster.names(id::INGRESS_CLASSES), ["shoal"]);
        cluster.writes.clear();
        cluster.settle(&[&OwnIngressClass, &IngressStatus]);
        assert_eq!(cluster.writes, Vec::<String>::new());

        cluster.put(json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": { "name": "old", "namespace": "shop" },
            "spec": { "ingressClassName": "nginx", "defaultBackend": backend },
        }));
        for (is_enabled, serves_nginx, expected) in [
            (true, true, [true, true]),
            (true, false, [true, false]),
            (true, true, [true, true]),
            (false, true, [false, false]),
        ] {
            configure(&mut cluster, is_enabled, serves_nginx);
            cluster.settle(&[&OwnIngressClass, &IngressStatus]);
            let status = |name| cluster.value(&ObjectKey::new(id::INGRESSES, "shop", name))["status"].clone();
            assert_eq!(["web", "old"].map(|name| status(name)["loadBalancer"]["ingress"].is_array()), expected);
        }
    }

    #[test]
    fn ingress_addresses_are_only_those_of_chosen_nodes() {
        for (labelled, voters, expected) in [
            ("", Some("voter"), &[1][..]),
            ("", Some("voter standby"), &[1, 2]),
            ("worker", Some("voter"), &[3]),
            ("", Some(""), &[1, 2]),
            ("", None, &[1, 2]),
        ] {
            let mut cluster = TestCluster::new();
            for (name, host, replica) in [("voter", 1, "7"), ("standby", 2, "8"), ("worker", 3, "0")] {
                let labels = json!({ "shoal.dev/ingress": (name == labelled).to_string() });
                let annotations = json!({ LISTENS: "80,443", "shoal.dev/replica": replica });
                cluster.put(json!({
                    "apiVersion": "v1", "kind": "Node",
                    "metadata": { "name": name, "labels": labels, "annotations": annotations },
                    "status": {
                        "addresses": [{ "type": "InternalIP", "address": format!("192.0.2.{host}") }],
                        "conditions": [{ "type": "Ready", "status": "True" }],
                    },
                }));
            }
            if let Some(voters) = voters {
                cluster.snapshot.set_input(ApiServers(voters.split_whitespace().map(str::to_owned).collect()));
            }
            let expected: BTreeSet<_> = expected.iter().map(|host: &u8| IpAddr::from([192, 0, 2, *host])).collect();
            assert_eq!(proxy_addresses(&cluster.snapshot).unwrap(), expected, "{labelled:?} {voters:?}");
        }
    }
}

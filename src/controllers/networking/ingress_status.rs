//! Where Ingresses are reached: the addresses of the nodes whose proxies listen.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::networking::v1::Ingress;
use rand::RngCore;
use serde_json::{Value, json};

use crate::core::load_balancer::address_of;
use k8s_openapi::api::core::v1::Node;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{IpFamily, ObjectKey, Timestamp};
use shoal_plan::net::ingress::ingresses;
use shoal_plan::select;
use shoal_plan::{Controller, Follows, Plan, Snapshot, write};

/// What a node says of itself while its proxy listens: the ports.
pub const LISTENS: &str = "shoal.dev/ingress-ports";

/// Keeps the status of Ingresses.
#[derive(Debug, Default)]
pub struct IngressStatus;

impl Controller for IngressStatus {
    fn name(&self) -> &'static str {
        "ingress-status-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::INGRESSES, id::INGRESS_CLASSES, id::NODES])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::INGRESSES) {
            return vec![object.key.clone()];
        }
        snapshot.list(id::INGRESSES, None).map(|ingress| ingress.key.clone()).collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn RngCore,
    ) -> Result<Plan, DecodeError> {
        let Some(object) = ingresses(snapshot).find(|object| object.key == *key) else { return Ok(Plan::default()) };
        let mut wanted = BTreeSet::new();
        for node in snapshot.list(id::NODES, None).filter(|node| select::annotation(node, LISTENS).is_some()) {
            let node = node.view::<Node>()?;
            wanted.extend(IpFamily::ALL.into_iter().filter_map(|family| address_of(&node, family)));
        }
        if wanted == shown(&*object.view::<Ingress>()?) {
            return Ok(Plan::default());
        }
        let ingress: Vec<Value> = wanted.iter().map(|ip| json!({ "ip": ip.to_string() })).collect();
        let balancer = if ingress.is_empty() { json!({}) } else { json!({ "ingress": ingress }) };
        let command = write::status(object, &json!({ "loadBalancer": balancer }), &[])?;
        Ok(Plan { commands: vec![command], again_after: None })
    }
}

fn shown(ingress: &Ingress) -> BTreeSet<IpAddr> {
    let balancer = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let all = balancer.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
    all.iter().filter_map(|one| one.ip.as_deref()?.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::networking::ingress_class::OwnIngressClass;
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
    }
}

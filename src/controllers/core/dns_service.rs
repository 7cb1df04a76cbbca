//! The service `kube-dns` in `kube-system`: the address of the cluster's DNS, which every node answers for itself.

use std::net::IpAddr;

use rand::Rng;
use serde_json::json;

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::net::dns_service::{NAME, NAMESPACE, key};
use shoal_plan::{Command, Controller, Follows, Plan, Selection, Snapshot};

const PORT: u16 = 53;

/// Keeps the service.
#[derive(Debug)]
pub struct DnsService(pub IpAddr);

impl Controller for DnsService {
    fn name(&self) -> &'static str {
        "dns-service-controller"
    }

    fn follows(&self) -> Follows {
        const SELECTED: &[Selection] = &[
            Selection::of(id::NAMESPACES).named(NAMESPACE),
            Selection::of(id::SERVICES).within(NAMESPACE).named(NAME),
        ];
        Follows::Selected(&[], SELECTED)
    }

    fn initial(&self) -> Vec<ObjectKey> {
        vec![key()]
    }

    fn marks(&self, object: &Object, _snapshot: &Snapshot) -> Vec<ObjectKey> {
        let home = object.key.is(id::NAMESPACES) && &*object.key.name == NAMESPACE;
        if home || object.key == key() { self.initial() } else { Vec::new() }
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let home = snapshot.get(&ObjectKey::new(id::NAMESPACES, "", NAMESPACE));
        if home.is_none_or(|home| home.is_terminating()) || snapshot.get(key).is_some() {
            return Ok(Plan::default());
        }
        let port = |name: &str, protocol: &str| json!({ "name": name, "port": PORT, "protocol": protocol });
        let body = json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": {
                "name": NAME, "namespace": NAMESPACE,
                "labels": {
                    "k8s-app": NAME, "kubernetes.io/cluster-service": "true", "kubernetes.io/name": "CoreDNS",
                },
            },
            "spec": { "clusterIP": self.0.to_string(), "ports": [port("dns", "UDP"), port("dns-tcp", "TCP")] },
        });
        let create = Command::Create { resource: id::SERVICES, namespace: NAMESPACE.to_owned(), body };
        Ok(Plan { commands: vec![create], again_after: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::TestCluster;

    #[test]
    fn the_service_is_made_where_it_is_missing_and_left_alone_where_it_is() {
        let (mut cluster, dns) = (TestCluster::new(), DnsService("10.96.0.10".parse().unwrap()));
        cluster.settle(&[&dns]);
        assert!(cluster.names(id::SERVICES).is_empty(), "without its namespace there is no place for it");
        cluster.put(json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": NAMESPACE } }));
        cluster.settle(&[&dns]);
        assert_eq!(cluster.value(&key())["spec"]["clusterIP"], "10.96.0.10");
        cluster.writes.clear();
        cluster.settle(&[&dns]);
        assert_eq!(cluster.writes, Vec::<String>::new());
    }
}

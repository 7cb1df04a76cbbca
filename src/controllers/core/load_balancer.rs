//! Addresses of services of type `LoadBalancer`, on machines that no cloud has load balancers for: of a pool, where there are pools,
//! else those of the nodes themselves.

mod nodes;
mod offer;
mod pools;
mod proxy_ports;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use rand::Rng;

use self::offer::{Assignment, Offer, is_balanced};
use self::proxy_ports::{GATEWAY_CLASSES, GATEWAYS};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{Cidr, ObjectKey, Timestamp};
use shoal_plan::cluster::cloud::CloudProvider;
use shoal_plan::net::services::balancer::{is_served_by_proxy, reason};
use shoal_plan::net::services::{Services, service_key};
use shoal_plan::pending_status::{PendingStatuses, own_status};
use shoal_plan::{Controller, Follows, Plan, Snapshot, write};

pub use nodes::address_of;
pub use shoal_plan::net::services::balancer::POOL_CLASS;

/// A Service without an address is retried after this time if others have reserved one. No object changes if their writes fail.
const RETRY_RESERVED: Duration = Duration::from_secs(2);

/// Gives addresses. Its keys are services.
#[derive(Debug, Default)]
pub struct LoadBalancers {
    /// Ranges whose addresses belong to the cluster; none where nodes answer at their own.
    pub pools: Vec<Cidr>,
    /// Who serves services that name no class.
    pub cloud: CloudProvider,
}

impl Controller for LoadBalancers {
    fn name(&self) -> &'static str {
        "service-lb-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[
            id::SERVICES,
            id::NODES,
            id::ENDPOINT_SLICES,
            id::INGRESSES,
            id::INGRESS_CLASSES,
            GATEWAYS,
            GATEWAY_CLASSES,
        ])
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        snapshot.keep::<Services>();
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::ENDPOINT_SLICES) {
            return service_key(object).into_iter().collect();
        }
        // Ingresses and Gateways compete only for ports at the nodes' addresses.
        if !object.key.is(id::SERVICES) && !object.key.is(id::NODES) && !self.pools(snapshot).is_empty() {
            return Vec::new();
        }
        let others = snapshot.list(id::SERVICES, None).filter(|service| is_balanced(service));
        let others = others.map(|service| service.key.clone());
        // An address that one gives back is another one's chance.
        others.chain([object.key.clone()].into_iter().filter(|key| key.is(id::SERVICES))).collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(object) = snapshot.get(key).filter(|object| object.is_readable()) else { return Ok(Plan::default()) };
        let service: Arc<Service> = object.view()?;
        let spec = service.spec.clone().unwrap_or_default();
        let class = spec.load_balancer_class.as_deref();
        if class.map_or(self.cloud.is_external(), |class| class != POOL_CLASS) {
            return Ok(Plan::default());
        }
        let offer = if is_balanced(object) { self.offer(object, &service, snapshot)? } else { Offer::default() };
        let has_reservations = snapshot.input::<PendingStatuses>().is_some_and(|pending| !pending.0.is_empty());
        let again_after = (has_reservations && !offer.events.is_empty()).then_some(RETRY_RESERVED);
        Ok(Plan { commands: offer.into_commands(object, &service, now)?, again_after })
    }

    fn needs_all_in_sight(&self) -> bool {
        true
    }

    /// Each Service sees the addresses that the earlier ones of the batch were given.
    fn reconcile_batch(
        &self,
        keys: &[ObjectKey],
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Vec<Result<Plan, DecodeError>> {
        let mut snapshot = Cow::Borrowed(snapshot);
        let reconcile = |key: &ObjectKey| {
            let plan = self.reconcile(key, &snapshot, now, rng)?;
            if let Some(status) = own_status(key, &plan) {
                snapshot.to_mut().update_input(|pending: &mut PendingStatuses| {
                    pending.0.insert(key.clone(), status);
                });
            }
            Ok(plan)
        };
        keys.iter().map(reconcile).collect()
    }
}

impl LoadBalancers {
    /// The current pools.
    fn pools<'a>(&'a self, snapshot: &'a Snapshot) -> &'a [Cidr] {
        snapshot.live_values().map_or(&self.pools, |live| &live.pools)
    }

    fn offer(&self, object: &Object, service: &Service, snapshot: &Snapshot) -> Result<Offer, DecodeError> {
        let pools = self.pools(snapshot);
        if pools.is_empty() && is_served_by_proxy(service) {
            let message = "an address for the built-in proxy needs network.load_balancer_pools".to_owned();
            return Ok(Offer::refusal(object, "AllocationFailed", message));
        }
        if pools.is_empty() {
            let mut offer = nodes::offer(object, service, snapshot)?;
            if pools::requested(object).is_some() {
                let message = "metallb.io/loadBalancerIPs has no effect without network.load_balancer_pools";
                offer.events.push(write::event(object, true, "AddressRequestIgnored", message));
            }
            return Ok(offer);
        }
        let mut offer = pools::Allocation::new(pools, object, snapshot)?.offer();
        if is_served_by_proxy(service) {
            let message = nodes::proxy_nodes(snapshot);
            offer.assignment = offer.assignment.map(|pool| Assignment { reason: reason::PROXY, message, ..pool });
        }
        Ok(offer)
    }
}

#[cfg(test)]
mod sharing_tests;

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::TestCluster;

    fn node(cluster: &mut TestCluster, name: &str, address: &str, ready: bool) {
        cluster.put(json!({
            "apiVersion": "v1", "kind": "Node", "metadata": { "name": name },
            "status": {
                "addresses": [{ "type": "InternalIP", "address": address }],
                "conditions": [{ "type": "Ready", "status": if ready { "True" } else { "Unknown" } }],
            },
        }));
    }

    fn service(cluster: &mut TestCluster, name: &str, kind: &str, more: &Value) {
        let mut spec = json!({ "type": kind, "clusterIP": "10.96.0.9", "ports": [{ "port": 80 }] });
        more.as_object().unwrap().iter().for_each(|(field, value)| spec[field] = value.clone());
        let created = if name == "old" { "2026-01-01T00:00:00Z" } else { "2026-02-01T00:00:00Z" };
        let metadata = json!({ "name": name, "namespace": "shop", "creationTimestamp": created });
        cluster.put(json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec }));
    }

    fn check(cluster: &mut TestCluster, pools: &[&str], name: &str, expect: &[&str]) {
        let balancers =
            LoadBalancers { pools: pools.iter().map(|pool| pool.parse().unwrap()).collect(), ..Default::default() };
        cluster.settle(&[&balancers]);
        let value = cluster.value(&ObjectKey::new(id::SERVICES, "shop", name));
        let ingress = value.pointer("/status/loadBalancer/ingress").and_then(Value::as_array).cloned();
        let found: Vec<String> = ingress.iter().flatten().map(|one| one["ip"].as_str().unwrap().to_owned()).collect();
        assert_eq!(found, expect, "{name}");
    }

    #[test]
    fn without_pools_every_ready_node_answers_and_a_port_is_the_older_services() {
        let mut cluster = TestCluster::new();
        node(&mut cluster, "a", "192.0.2.1", true);
        node(&mut cluster, "b", "192.0.2.2", false);
        service(&mut cluster, "new", "LoadBalancer", &json!({}));
        check(&mut cluster, &[], "new", &["192.0.2.1"]);
        node(&mut cluster, "b", "192.0.2.2", true);
        check(&mut cluster, &[], "new", &["192.0.2.1", "192.0.2.2"]);
        service(&mut cluster, "old", "LoadBalancer", &json!({}));
        check(&mut cluster, &[], "new", &[]);
        check(&mut cluster, &[], "old", &["192.0.2.1", "192.0.2.2"]);
        assert!(cluster.events.iter().any(|event| event.starts_with("PortInUse")), "{:?}", cluster.events);
        service(&mut cluster, "other", "LoadBalancer", &json!({ "loadBalancerClass": "example.com/cloud" }));
        check(&mut cluster, &[], "other", &[]);
    }

    #[test]
    fn a_pool_gives_each_service_an_address_that_it_keeps_or_has_asked_for() {
        let (mut cluster, pool) = (TestCluster::new(), ["192.0.2.16/31"]);
        service(&mut cluster, "one", "LoadBalancer", &json!({ "loadBalancerIP": "192.0.2.17" }));
        service(&mut cluster, "two", "LoadBalancer", &json!({}));
        check(&mut cluster, &pool, "one", &["192.0.2.17"]);
        check(&mut cluster, &pool, "two", &["192.0.2.16"]);
        service(&mut cluster, "three", "LoadBalancer", &json!({}));
        check(&mut cluster, &pool, "three", &[]);
        service(&mut cluster, "one", "ClusterIP", &json!({}));
        check(&mut cluster, &pool, "one", &[]);
        check(&mut cluster, &pool, "three", &["192.0.2.17"]);
        check(&mut cluster, &pool, "two", &["192.0.2.16"]);
    }

    #[test]
    fn a_dual_stack_service_gets_an_address_of_each_family_that_no_node_has() {
        let (mut cluster, pools) = (TestCluster::new(), ["192.0.2.16/31", "2001:db8::10/127"]);
        node(&mut cluster, "a", "192.0.2.16", true);
        service(&mut cluster, "both", "LoadBalancer", &json!({ "ipFamilies": ["IPv6", "IPv4"] }));
        check(&mut cluster, &pools, "both", &["2001:db8::10", "192.0.2.17"]);
        service(&mut cluster, "four", "LoadBalancer", &json!({}));
        check(&mut cluster, &pools, "four", &[]);
    }
}

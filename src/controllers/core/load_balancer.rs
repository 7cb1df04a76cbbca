//! Addresses of services of type `LoadBalancer`, on machines that no cloud has load balancers for: of a pool, where there are pools,
//! else those of the nodes themselves.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Service};
use rand::RngCore;
use serde_json::{Value, json};

use shoal_kube::json::{list, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{Cidr, IpFamily, ObjectKey, Timestamp};
use shoal_plan::cluster::cloud::CloudProvider;
use shoal_plan::cluster::registration::internal_addresses;
use shoal_plan::net::services::Services;
use shoal_plan::pending_status::{PendingStatuses, own_status};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, readiness, write};
use shoal_plan::{backend, select};

/// The class of services that get an address of a pool; those that name no class get one too, unless a cloud serves them.
pub const POOL_CLASS: &str = "shoal.dev/l2";
/// The label of nodes that balancers leave out.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// Addresses of a pool that are looked at.
const MAX_ADDRESSES: u32 = 65_536;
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

/// What a service should say of its balancer.
enum Offer {
    /// These addresses.
    Addresses(Vec<IpAddr>),
    /// None, and why.
    Nothing(&'static str, String),
}

impl Controller for LoadBalancers {
    fn name(&self) -> &'static str {
        "service-lb-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::SERVICES, id::NODES, id::ENDPOINT_SLICES])
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        snapshot.keep::<Services>();
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::ENDPOINT_SLICES) {
            return Services::key_of(object).into_iter().collect();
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
        _now: Timestamp,
        _rng: &mut dyn RngCore,
    ) -> Result<Plan, DecodeError> {
        let Some(object) = snapshot.get(key).filter(|object| object.is_readable()) else { return Ok(Plan::default()) };
        let service: Arc<Service> = object.view()?;
        let spec = service.spec.clone().unwrap_or_default();
        let class = spec.load_balancer_class.as_deref();
        if class.map_or(self.cloud.is_external(), |class| class != POOL_CLASS) {
            return Ok(Plan::default());
        }
        let has = addresses(&service);
        if !is_balanced(object) {
            let commands = if has.is_empty() { Vec::new() } else { vec![say(object, &[])] };
            return Ok(Plan { commands, again_after: None });
        }

        let offer = if self.pools(snapshot).is_empty() {
            of_nodes(object, &service, snapshot)?
        } else {
            self.of_pools(object, &service, snapshot)?
        };
        let has_reservations = snapshot.input::<PendingStatuses>().is_some_and(|pending| !pending.0.is_empty());
        let again_after = (has_reservations && matches!(offer, Offer::Nothing(..))).then_some(RETRY_RESERVED);
        let commands = match offer {
            Offer::Addresses(wanted) if wanted == has => Vec::new(),
            Offer::Addresses(wanted) => vec![say(object, &wanted)],
            Offer::Nothing(reason, message) => {
                let mut commands = vec![write::event(object, true, reason, message)];
                commands.extend((!has.is_empty()).then(|| say(object, &[])));
                commands
            }
        };
        Ok(Plan { commands, again_after })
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
        rng: &mut dyn RngCore,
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

    /// For each family with a pool: the address that the service has, or wants, or the first that nobody has.
    fn of_pools(&self, object: &Object, service: &Service, snapshot: &Snapshot) -> Result<Offer, DecodeError> {
        let mut taken: BTreeSet<IpAddr> =
            snapshot.list(id::NODES, None).flat_map(|node| internal_addresses(node)).collect();
        for other in snapshot.list(id::SERVICES, None).filter(|other| other.key != object.key) {
            taken.extend(addresses(&*other.view::<Service>()?));
        }
        let pending = snapshot.input::<PendingStatuses>().into_iter().flat_map(|pending| pending.0.values());
        let pending = pending.flat_map(|status| list(status, "/loadBalancer/ingress"));
        taken.extend(pending.filter_map(|ingress| text(ingress, "/ip").parse::<IpAddr>().ok()));
        let is_ours = |address: &IpAddr| self.pools(snapshot).iter().any(|pool| pool.contains(*address));
        let asked = service.spec.as_ref().and_then(|spec| spec.load_balancer_ip.as_deref()).unwrap_or_default();
        let (asked, families) = (asked.parse::<IpAddr>().ok(), backend::families(service));
        let failed = |why: String| Ok(Offer::Nothing("AllocationFailed", why));
        match asked {
            Some(ip) if !is_ours(&ip) => {
                return failed(format!("{ip} is not in any pool of network.load_balancer_pools"));
            }
            Some(ip) if taken.contains(&ip) => return failed(format!("{ip} is already allocated")),
            Some(ip) if !families.contains(&IpFamily::of(ip)) => {
                return failed(format!("{ip} does not match the Service's ipFamilies"));
            }
            _ => {}
        }
        let choose = |family: IpFamily| {
            let pools = self.pools(snapshot).iter().filter(|pool| pool.family() == family);
            let all = pools.flat_map(|pool| (0..MAX_ADDRESSES).map_while(|offset| pool.nth(offset)));
            let mut candidates = asked.into_iter().chain(addresses(service)).chain(all);
            candidates.find(|ip| family.has(*ip) && is_ours(ip) && !taken.contains(ip))
        };
        let chosen: Vec<IpAddr> = families.into_iter().filter_map(choose).collect();
        if chosen.is_empty() {
            failed("network.load_balancer_pools has no free address".to_owned())
        } else {
            Ok(Offer::Addresses(chosen))
        }
    }
}

/// Whether a service asks for a balancer, and stays.
fn is_balanced(service: &Object) -> bool {
    let spec = service.view::<Service>().ok().and_then(|service| service.spec.clone());
    spec.is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer")) && !service.is_terminating()
}

/// Addresses of the nodes that can lead to the service. Of two services with the same port the older one has it.
fn of_nodes(object: &Object, service: &Service, snapshot: &Snapshot) -> Result<Offer, DecodeError> {
    let ports = ports(service);
    let age = |object: &Object| (object.meta.creation_timestamp.as_ref().map(|time| time.0), object.key.clone());
    for other in snapshot.list(id::SERVICES, None).filter(|other| other.key != object.key && is_balanced(other)) {
        let theirs = self::ports(&*other.view::<Service>()?);
        if let Some((protocol, port)) = ports.intersection(&theirs).next().filter(|_| age(other) < age(object)) {
            let message = format!("port {port}/{protocol} on the nodes is already used by Service {}", other.key);
            return Ok(Offer::Nothing("PortInUse", message));
        }
    }
    let local = service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local");
    let services = snapshot.projection::<Services>();
    let serves = |node: &str| {
        let endpoints = services.slices(&object.key).flat_map(|slice| &slice.endpoints);
        endpoints.filter(|one| one.ready).any(|one| one.node.as_deref() == Some(node))
    };
    let (mut found, families) = (Vec::new(), backend::families(service));
    for node in snapshot.list(id::NODES, None) {
        let leads = select::label(node, EXCLUDED).is_none() && (!local || serves(&node.key.name));
        let node = node.view::<Node>()?;
        found.extend(families.iter().filter(|_| leads).filter_map(|family| address_of(&node, *family)));
    }
    found.sort_unstable();
    found.dedup();
    Ok(Offer::Addresses(found))
}

fn ports(service: &Service) -> BTreeSet<(String, i32)> {
    let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_deref()).unwrap_or_default();
    ports.iter().map(|port| (port.protocol.clone().unwrap_or_else(|| "TCP".into()), port.port)).collect()
}

/// Where a Ready node is reached, from outside if it says so.
pub fn address_of(node: &Node, family: IpFamily) -> Option<IpAddr> {
    let all = node.status.as_ref()?.addresses.as_ref().filter(|_| readiness::is_node_ready(node))?;
    ["ExternalIP", "InternalIP"].into_iter().find_map(|kind| {
        all.iter().filter(|one| one.type_ == kind).filter_map(|one| one.address.parse().ok()).find(|ip| family.has(*ip))
    })
}

fn addresses(service: &Service) -> Vec<IpAddr> {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let ingress = balancer.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
    ingress.iter().filter_map(|one| one.ip.as_deref()?.parse().ok()).collect()
}

fn say(object: &Object, addresses: &[IpAddr]) -> Command {
    let ingress: Vec<Value> = addresses.iter().map(|ip| json!({ "ip": ip.to_string(), "ipMode": "VIP" })).collect();
    write::status_fields(object, json!({ "loadBalancer": { "ingress": (!ingress.is_empty()).then_some(ingress) } }))
}

#[cfg(test)]
mod tests {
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

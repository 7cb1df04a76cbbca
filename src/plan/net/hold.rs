//! Services whose workload may scale to zero: how nodes recognize them, which clients may wake them, and how long they
//! have been idle. `controllers::sleep` writes the annotation, and every node holds connections accordingly.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Protocol;
use super::policies::{self, PolicyScope, PolicyTable};
use crate::{Snapshot, select};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
pub use shoal_model::well_known::ASLEEP_ANNOTATION;
pub use shoal_model::well_known::HOLD_ANNOTATION;
use shoal_model::{Cidr, ObjectKey};
pub use shoal_node::net::hold::{CLOSED_FOR, HOLD_TIMEOUT, HeldPort, MAX_HELD, MAX_HELD_PER_SERVICE, ServiceHold};

/// The planner's annotation on a workload whose pods are being stopped.
pub const SLEEP_DEADLINE: &str = "shoal.dev/sleep-deadline";
/// The longest gap between two observations that misses no connection: conntrack forgets a reset one after 10 s.
const MAX_OBSERVATION_GAP: Duration = Duration::from_secs(9);
/// The simulated pod's addresses on a node without a pod range. They are reserved for documentation (RFC 5737, RFC 3849).
const FALLBACK_ADDRESSES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 0)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0))];

/// How long each Service has been idle on one node. A Service is absent if the node would not hold its connections.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeActivity {
    pub idle: Vec<(ObjectKey, Duration)>,
}

/// The traffic of one Service on one node at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrafficObservation {
    /// Whether a connection or request is open or held.
    pub is_busy: bool,
    /// The conntrack IDs of connections that were closed recently.
    pub closed: BTreeSet<u32>,
    /// The cumulative number of Ingress requests.
    pub requests: u64,
}

/// Derives idle times from successive observations. An unobserved period counts as traffic.
#[derive(Debug, Default)]
pub struct IdleTracker {
    observed_at: Duration,
    /// The last observation of each Service, and the time of its last traffic.
    services: BTreeMap<ObjectKey, (TrafficObservation, Duration)>,
}

/// Evaluates NetworkPolicies for clients of a workload that has no pod.
pub struct WakePolicy {
    table: PolicyTable,
    /// The IPv4 and IPv6 address of the simulated pod.
    pod: [IpAddr; 2],
}

/// `None` if the Service has no such annotation, or an invalid one.
pub fn service_hold(service: &Object) -> Option<ServiceHold> {
    serde_json::from_str(select::annotation(service, HOLD_ANNOTATION)?).ok()
}

impl IdleTracker {
    /// Takes the observations of all Services at `now`, a monotonic time, and forgets other Services.
    pub fn observe(&mut self, now: Duration, observations: BTreeMap<ObjectKey, TrafficObservation>) -> NodeActivity {
        let mut previous = std::mem::take(&mut self.services);
        if now.saturating_sub(self.observed_at) > MAX_OBSERVATION_GAP {
            previous.clear();
        }
        self.observed_at = now;
        for (service, seen) in observations {
            let is_quiet = |before: &TrafficObservation| {
                !before.is_busy
                    && !seen.is_busy
                    && before.requests == seen.requests
                    && seen.closed.is_subset(&before.closed)
            };
            let quiet = previous.remove(&service).filter(|(before, _)| is_quiet(before));
            self.services.insert(service, (seen, quiet.map_or(now, |(_, active_at)| active_at)));
        }
        let idle = self.services.iter().map(|(service, (_, at))| (service.clone(), now.saturating_sub(*at)));
        NodeActivity { idle: idle.collect() }
    }
}

impl WakePolicy {
    /// The policies as if a pod of the workload ran on `node`. The pod gets the network address of the node's pod range,
    /// which no real pod has and which `ipBlock` peers match like a real one.
    pub fn new(snapshot: &Snapshot, node: &str, namespace: &str, hold: &ServiceHold) -> Self {
        let ranges = snapshot.nodes().get(node).map_or_default(|entry| entry.pod_cidrs);
        let pod = FALLBACK_ADDRESSES.map(|fallback| {
            let mut networks = ranges.iter().flatten().map(Cidr::network);
            networks.find(|network| network.is_ipv4() == fallback.is_ipv4()).unwrap_or(fallback)
        });
        // No Pod can have this name.
        let key = ObjectKey::new(id::PODS, namespace, "(sleeping)");
        let ports: Vec<_> =
            hold.pod_ports.iter().map(|(name, port)| json!({ "name": name, "containerPort": port })).collect();
        let body = json!({
            "metadata": { "name": &*key.name, "namespace": namespace, "labels": hold.pod_labels },
            "spec": { "nodeName": node, "containers": [{ "name": "", "ports": ports }] },
            "status": { "podIPs": pod.map(|address| json!({ "ip": address })) },
        });
        let mut snapshot = snapshot.clone();
        snapshot.put(Arc::new(Object::read(key, snapshot.revision(), body.to_string().into())));
        Self { table: policies::table(&snapshot, &PolicyScope { node, dns: None, starting: &[] }), pod }
    }

    /// Whether the client's egress rules and the workload's ingress rules allow a connection to a port of the pods.
    pub fn allows(&self, client: IpAddr, port: u16) -> bool {
        let [v4, v6] = self.pod;
        let pod = if client.is_ipv4() { v4 } else { v6 };
        self.table.egress(client, pod, Protocol::Tcp, port) != Some(false)
            && self.table.ingress(pod, client, Protocol::Tcp, port) != Some(false)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use shoal_model::{ResourceId, Revision};

    use super::*;
    use crate::net::services::Services;
    use crate::net::services::table::{ServiceTable, node_location};

    fn put(snapshot: &mut Snapshot, kind: ResourceId, name: &str, mut body: Value) {
        body["metadata"]["name"] = name.into();
        body["metadata"]["namespace"] = "shop".into();
        snapshot.put(Arc::new(Object::read(ObjectKey::new(kind, "shop", name), Revision(1), body.to_string().into())));
    }

    #[test]
    fn idle_time_restarts_with_any_traffic_and_after_a_gap() {
        let service = ObjectKey::new(id::SERVICES, "shop", "web");
        let mut tracker = IdleTracker::default();
        for (second, is_busy, closed, requests, idle) in [
            (1, false, &[1][..], 0, 0),
            (5, false, &[1], 0, 4),
            (9, false, &[], 0, 8),
            (10, false, &[2], 0, 0),
            (12, false, &[2], 1, 0),
            (14, true, &[2], 1, 0),
            (16, false, &[2], 1, 0),
            (18, false, &[2], 1, 2),
            (28, false, &[2], 1, 0),
        ] {
            let seen = TrafficObservation { is_busy, closed: closed.iter().copied().collect(), requests };
            let activity = tracker.observe(Duration::from_secs(second), [(service.clone(), seen)].into());
            assert_eq!(activity.idle, [(service.clone(), Duration::from_secs(idle))], "at {second} s");
        }
    }

    #[test]
    fn wake_policy_needs_both_the_clients_egress_and_the_workloads_ingress() {
        let mut snapshot = Snapshot::default();
        for (app, host) in [("allowed", 2), ("stranger", 3), ("confined", 4)] {
            let labels = json!({ "app": app, "trusted": (app != "stranger").to_string() });
            let status = json!({ "podIP": format!("10.244.0.{host}") });
            let spec = json!({ "nodeName": "n1", "containers": [] });
            put(
                &mut snapshot,
                id::PODS,
                app,
                json!({ "metadata": { "labels": labels }, "spec": spec, "status": status }),
            );
        }
        let app = |name: &str| json!({ "matchLabels": { "app": name } });
        let from = json!([{ "podSelector": { "matchLabels": { "trusted": "true" } } }]);
        let spec = json!({ "podSelector": app("db"), "ingress": [{ "from": from, "ports": [{ "port": "sql" }] }] });
        put(&mut snapshot, id::NETWORK_POLICIES, "db", json!({ "spec": spec }));
        for (client, to) in [("allowed", "db"), ("confined", "other")] {
            let egress = json!([{ "to": [{ "podSelector": app(to) }] }]);
            let spec = json!({ "podSelector": app(client), "policyTypes": ["Egress"], "egress": egress });
            put(&mut snapshot, id::NETWORK_POLICIES, client, json!({ "spec": spec }));
        }
        let hold = ServiceHold {
            pod_labels: [("app".into(), "db".into())].into(),
            pod_ports: [("sql".into(), 5432)].into(),
            ..ServiceHold::default()
        };
        let policy = WakePolicy::new(&snapshot, "n1", "shop", &hold);
        for (host, port, is_allowed) in [(2, 5432, true), (2, 80, false), (3, 5432, false), (4, 5432, false)] {
            assert_eq!(policy.allows([10, 244, 0, host].into(), port), is_allowed, "{host} {port}");
        }
    }

    #[test]
    fn hold_replaces_terminating_endpoints_and_a_closure_keeps_ready_ones() {
        let ready = json!({ "ready": true });
        let terminating = json!({ "ready": false, "serving": true, "terminating": true });
        for (annotation, conditions, is_held) in [
            ("{}", &ready, false),
            ("{}", &terminating, true),
            (r#"{"closed":true}"#, &ready, false),
            ("invalid", &terminating, false),
        ] {
            let mut snapshot = Snapshot::default();
            let spec = json!({ "clusterIP": "10.96.0.5", "ports": [{ "port": 80 }] });
            let metadata = json!({ "annotations": { HOLD_ANNOTATION: annotation } });
            put(&mut snapshot, id::SERVICES, "web", json!({ "metadata": metadata, "spec": spec }));
            let slice = json!({
                "metadata": { "labels": { "kubernetes.io/service-name": "web" } },
                "addressType": "IPv4",
                "ports": [{ "port": 8080 }],
                "endpoints": [{ "addresses": ["10.244.0.5"], "conditions": conditions }],
            });
            put(&mut snapshot, id::ENDPOINT_SLICES, "web-1", slice);
            let key = ObjectKey::new(id::SERVICES, "shop", "web");
            let location = node_location(&"n1".into(), &snapshot);
            let changed = ServiceTable::default().update(&key, &snapshot.projection::<Services>(), &location);
            let backends = changed.into_values().flatten().next().unwrap();
            assert_eq!((backends.is_held(), backends.targets.is_empty()), (is_held, is_held), "{annotation}");
            assert_eq!(backends.hold.as_ref().and_then(|port| port.closure).is_some(), annotation.contains("closed"));
        }
    }
}

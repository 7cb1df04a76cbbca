//! The outcome of an allocation, and how it is written to a Service's status.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};

use shoal_kube::json::list;
use shoal_kube::object::{DecodeError, Object};
use shoal_model::{CollectTree as _, Timestamp};
use shoal_plan::net::Protocol;
use shoal_plan::net::services::balancer::{self, CONDITION, PORT_ERROR, ProxyRelation, TransportPort, reason};
use shoal_plan::{Command, write};

/// What the controller has decided for one Service.
#[derive(Debug, Default)]
pub struct Offer {
    /// `None` if the Service gets no address.
    pub assignment: Option<Assignment>,
    /// Events about the Service, and about objects that lost a port to it.
    pub events: Vec<Command>,
}

/// The status that a Service should have.
#[derive(Debug, Default)]
pub struct Assignment {
    pub addresses: Vec<IpAddr>,
    /// The ports at those addresses that the proxy has.
    pub lost: Vec<(IpAddr, TransportPort)>,
    /// The reason of the condition.
    pub reason: &'static str,
    /// The message of the condition.
    pub message: String,
}

impl Offer {
    /// No address, and a warning that gives the cause.
    pub fn refusal(object: &Object, reason: &'static str, message: String) -> Self {
        Self { assignment: None, events: vec![write::event(object, true, reason, message)] }
    }

    /// The events, and the status if it differs from the Service's.
    pub fn into_commands(
        self,
        object: &Object,
        service: &Service,
        now: Timestamp,
    ) -> Result<Vec<Command>, DecodeError> {
        let mut commands = self.events;
        let (points, condition) = match self.assignment {
            None if addresses(service).is_empty() && balancer::condition(service).is_none() => return Ok(commands),
            None => (Vec::new(), write::no_condition(CONDITION)),
            Some(assignment) if assignment.is_recorded(service) => return Ok(commands),
            Some(assignment) => {
                let points = assignment.addresses.iter().map(|address| assignment.point(*address, service)).collect();
                let is_complete = ![reason::KEPT, reason::PORTS_LOST].contains(&assignment.reason);
                let condition = (CONDITION, is_complete, assignment.reason, assignment.message);
                (points, write::condition(&condition, list(&object.value()?, "/status/conditions"), now))
            }
        };
        let ingress = (!points.is_empty()).then_some(points);
        let status = json!({ "loadBalancer": { "ingress": ingress }, "conditions": [condition] });
        commands.push(write::status_fields(object, status));
        Ok(commands)
    }
}

impl Assignment {
    fn is_recorded(&self, service: &Service) -> bool {
        let lost: BTreeSet<_> = match balancer::proxy_relation(service) {
            ProxyRelation::Precedes { except, .. } => except.into_iter().collect_tree(),
            _ => BTreeSet::new(),
        };
        addresses(service) == self.addresses
            && balancer::condition(service) == Some((self.reason, &self.message))
            && lost == self.lost.iter().copied().collect_tree()
    }

    /// One entry of `status.loadBalancer.ingress`. The API wants either all ports listed or none.
    fn point(&self, address: IpAddr, service: &Service) -> Value {
        let ip = address.to_string();
        if self.lost.iter().all(|(at, _)| *at != address) {
            return json!({ "ip": ip, "ipMode": "VIP" });
        }
        let entry = |port: TransportPort| {
            let mut entry = json!({ "protocol": port.0.name().to_ascii_uppercase(), "port": port.1 });
            if self.lost.contains(&(address, port)) {
                write::set(&mut entry, "error", PORT_ERROR.into());
            }
            entry
        };
        json!({ "ip": ip, "ipMode": "VIP", "ports": ports(service).into_iter().map(entry).collect::<Vec<_>>() })
    }
}

/// The addresses in a Service's status.
pub fn addresses(service: &Service) -> Vec<IpAddr> {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let ingress = balancer.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
    ingress.iter().filter_map(|one| one.ip.as_deref()?.parse().ok()).collect()
}

/// The ports of a Service.
pub fn ports(service: &Service) -> BTreeSet<TransportPort> {
    let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_deref()).unwrap_or_default();
    let ports = ports.iter().filter_map(|port| {
        Some((Protocol::parse(port.protocol.as_deref().unwrap_or("TCP"))?, u16::try_from(port.port).ok()?))
    });
    ports.collect_tree()
}

/// A port as Kubernetes prints it, such as `80/TCP`.
pub fn port_name((protocol, number): TransportPort) -> String {
    format!("{number}/{}", protocol.name().to_ascii_uppercase())
}

/// Whether a Service asks for a load balancer, and is not being deleted.
pub fn is_balanced(service: &Object) -> bool {
    let is_of_type = |service: &Service| service.spec.as_ref()?.type_.as_ref().map(|kind| kind == "LoadBalancer");
    service.view::<Service>().is_ok_and(|service| is_of_type(&service) == Some(true)) && !service.is_terminating()
}

/// Whether `externalTrafficPolicy` is `Local`.
pub fn is_local(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local")
}

/// Whether a Service has its addresses from a release that wrote no condition.
pub fn predates_upgrade(service: &Service) -> bool {
    balancer::condition(service).is_none() && !addresses(service).is_empty()
}

/// The creation time in seconds since 1970.
pub fn created(object: &Object) -> Option<i64> {
    object.meta.creation_timestamp.as_ref().map(|time| time.0.as_second())
}

/// Orders objects by age, and those of the same second by name.
pub fn is_older(left: &Object, right: &Object) -> bool {
    (created(left), &left.key) < (created(right), &right.key)
}

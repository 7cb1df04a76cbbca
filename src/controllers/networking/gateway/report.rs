//! Derives the status of every object from a resolution, and keeps those that differ from the stored status.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::address::{self, IngressNodes};
use super::listener::{Listener, ListenerProtocol};
use super::resolve::{Attachment, Gateway, Objects, Parent, Route, unsupported_parameters};
use super::rules::{RouteInputs, Translation, ports};
use super::spec::{FrontendValidation, RouteKind};
use super::status::{
    Address, CONTROLLER, Feature, GroupKind, ListenerStatus, ObjectRef, ObservedCondition, ParentStatus, Problem,
    Status,
};
use shoal_kube::object::Object;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_plan::cluster::worker_scope::gateway::{GATEWAY_CLASSES, GROUP};
use shoal_plan::net::services::Services;
use shoal_plan::{Command, Snapshot, write};
use shoal_route::hosts::HostMap;
use shoal_route::table::RouterName;

/// The limit of the CRD.
const MAX_ADDRESSES: usize = 16;
/// The names of the conformance suite, in the ascending order that the specification requires.
const FEATURES: &str = "BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule Gateway \
    GatewayAddressEmpty GatewayBackendClientCertificate GatewayFrontendClientCertificateValidation \
    GatewayFrontendClientCertificateValidationInsecureFallback GatewayHTTPListenerIsolation \
    GatewayHTTPSListenerDetectMisdirectedRequests GatewayInfrastructure GatewayPort8080 GatewayStaticAddresses HTTPRoute \
    HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode HTTPRoute308RedirectStatusCode \
    HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket HTTPRouteBackendRequestHeaderModification \
    HTTPRouteBackendTimeout HTTPRouteCORS HTTPRouteDestinationPortMatching HTTPRouteHostRewrite HTTPRouteMethodMatching \
    HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect HTTPRoutePathRewrite HTTPRoutePortRedirect \
    HTTPRouteQueryParamMatching HTTPRouteRequestMirror HTTPRouteRequestMultipleMirrors HTTPRouteRequestPercentageMirror \
    HTTPRouteRequestTimeout HTTPRouteResponseHeaderModification HTTPRouteRetry HTTPRouteRetryBackendTimeout \
    HTTPRouteRetryConnectionError HTTPRouteSchemeRedirect ListenerSet ReferenceGrant TCPRoute TLSRoute TLSRouteModeMixed \
    TLSRouteModeTerminate UDPRoute";

/// The pending changes of one object.
#[derive(Default)]
pub struct PendingWrites {
    pub status: Option<Status>,
    /// For the Service of a Gateway.
    pub command: Option<Command>,
}

/// The objects that are out of date.
pub fn changes(snapshot: &Snapshot) -> BTreeMap<ObjectKey, PendingWrites> {
    let Some(objects) = Objects::read(snapshot) else { return BTreeMap::new() };
    let services = snapshot.projection::<Services>();
    let context = RouteInputs::new(&objects.references, &services);
    let resolution = objects.resolve();
    let mut report = Report {
        snapshot,
        context: &context,
        nodes: if resolution.gateways.is_empty() { IngressNodes::default() } else { IngressNodes::read(snapshot) },
        attached_routes: BTreeMap::new(),
        policy_users: BTreeSet::new(),
        changes: BTreeMap::new(),
    };
    for class in &objects.classes {
        let rejection = class.spec().parameters_ref.map(|_| unsupported_parameters());
        let conditions = vec![ObservedCondition::unless(class.object, "Accepted", rejection.as_ref())];
        let supported_features = FEATURES.split(' ').map(|name| Feature { name: name.into() }).collect();
        report.set(class.object, class.status(), Status { conditions, supported_features, ..Status::default() });
    }
    for (route, attachments) in objects.routes.iter().zip(&resolution.attachments) {
        report.route(route, attachments);
    }
    report.policies();
    resolution.gateways.iter().for_each(|gateway| report.gateway(gateway));
    // The pools were removed, or the Gateway now belongs to another controller. While its class is missing or the
    // settings are unknown, it keeps its address.
    let dedicated = resolution.gateways.iter().filter(|gateway| gateway.addresses.is_some());
    let dedicated: BTreeSet<_> = dedicated.map(|gateway| &gateway.own.object.key).collect_tree();
    for gateway in objects.gateways.iter().filter(|gateway| !dedicated.contains(&gateway.object.key)) {
        let class = snapshot.get(&ObjectKey::new(GATEWAY_CLASSES, "", &gateway.spec().gateway_class_name));
        let is_decided = class.is_some() && snapshot.live_values().is_some();
        let service = address::own_service(gateway.object, snapshot).filter(|one| is_decided && !one.is_terminating());
        if let Some(service) = service {
            report.changes.entry(gateway.object.key.clone()).or_default().command = Some(write::delete(service));
        }
    }
    report.changes
}

struct Report<'a> {
    snapshot: &'a Snapshot,
    context: &'a RouteInputs<'a>,
    nodes: IngressNodes,
    attached_routes: BTreeMap<RouterName, usize>,
    /// Each Service with a `BackendTLSPolicy`, and a Gateway that forwards to it.
    policy_users: BTreeSet<(ObjectKey, ObjectKey)>,
    changes: BTreeMap<ObjectKey, PendingWrites>,
}

impl<'a> Report<'a> {
    fn set(&mut self, object: &Object, stored: &Status, wanted: Status) {
        if *stored != wanted {
            self.changes.entry(object.key.clone()).or_default().status = Some(wanted);
        }
    }

    fn route(&mut self, route: &'a Route<'a>, attachments: &[Attachment<'_>]) {
        let object = route.1.object;
        let listeners = || attachments.iter().flat_map(|one| one.listeners.iter().flatten());
        let is_http = matches!(route.0, RouteKind::Http | RouteKind::Grpc);
        let obeys_policies = is_http || listeners().any(|(_, protocol)| protocol.terminates_tls());
        let mut translation = Translation::new(self.context, route, "", obeys_policies);
        match (attachments.is_empty(), is_http) {
            (true, _) => {}
            (false, true) => drop(translation.rules()),
            (false, false) => drop(translation.stream_backends()),
        }
        let invalid = translation.invalid.join("; ");
        let is_invalid = !invalid.is_empty() && translation.invalid.len() == route.1.spec().rules.len();
        let rejection = is_invalid.then(|| Problem::new("UnsupportedValue", &invalid));
        let mut parents = Vec::with_capacity(attachments.len());
        for attachment in attachments {
            let rejection = attachment.listeners.as_ref().err().or(rejection.as_ref());
            let mut conditions = vec![
                ObservedCondition::unless(object, "Accepted", rejection),
                ObservedCondition::unless(object, "ResolvedRefs", translation.unresolved.as_ref()),
            ];
            if rejection.is_none() && !invalid.is_empty() {
                let dropped = Problem::new("UnsupportedValue", format!("Dropped Rule: {invalid}"));
                conditions.push(ObservedCondition::new(object, "PartiallyInvalid", true, &dropped));
            }
            let targets = translation.policy_targets.iter().filter(|_| rejection.is_none());
            self.policy_users.extend(targets.map(|service| (service.clone(), attachment.gateway.clone())));
            parents.push(parent_status(attachment.parent_ref.clone(), conditions));
        }
        for id in listeners().filter(|_| !is_invalid).map(|(id, _)| id).collect_tree::<BTreeSet<_>>() {
            *self.attached_routes.entry(Arc::clone(id)).or_default() += 1;
        }
        self.set(object, route.1.status(), Status { parents, ..Status::default() });
    }

    /// The ancestors of a policy are the Gateways that forward to one of its targets.
    fn policies(&mut self) {
        let RouteInputs { policies, services, .. } = self.context;
        let mut ancestors = BTreeMap::<usize, BTreeMap<ObjectKey, Option<Problem>>>::new();
        for (service, gateway) in &self.policy_users {
            let mut winners = BTreeMap::new();
            for (policy, section) in policies.targets.get(service).into_iter().flatten() {
                let has_port = |name: &String| {
                    services.get(service).is_some_and(|one| ports(one).any(|port| *port.name == **name))
                };
                let problem = if *winners.entry(section).or_insert(policy) == policy {
                    let missing = section.as_ref().filter(|name| !has_port(name));
                    missing.map(|name| {
                        Problem::new("TargetNotFound", format!("Service {} has no port {name:?}", service.name))
                    })
                } else {
                    Some(Problem::new("Conflicted", format!("an older policy targets the Service {}", service.name)))
                };
                let known = ancestors.entry(*policy).or_default().entry(gateway.clone()).or_default();
                *known = known.take().or(problem);
            }
        }
        for (position, policy) in policies.all.iter().enumerate() {
            let object = policy.decoded.object;
            let ancestor = |(gateway, problem): (ObjectKey, Option<Problem>)| {
                let namespace = Some(gateway.namespace.to_string());
                let conditions = vec![
                    ObservedCondition::unless(object, "Accepted", problem.as_ref().or(policy.tls.as_ref().err())),
                    ObservedCondition::unless(object, "ResolvedRefs", policy.unresolved.as_ref()),
                ];
                parent_status(
                    ObjectRef { namespace, name: gateway.name.to_string(), ..ObjectRef::default() },
                    conditions,
                )
            };
            let parents = ancestors.remove(&position).into_iter().flatten().map(ancestor).collect();
            self.set(object, policy.decoded.status(), Status { parents, ..Status::default() });
        }
    }

    fn gateway(&mut self, gateway: &Gateway<'_>) {
        let object = gateway.own.object;
        let (addresses, pending) = self.addresses(gateway);
        let overlapping = overlapping(gateway);
        let mut attached_sets = 0;
        for set in &gateway.sets {
            let is_accepted = set.rejection.is_none() && set.listeners.iter().any(|one| self.is_usable(one));
            attached_sets += usize::from(is_accepted);
            let waiting = pending.as_ref().map(|_| Problem::new("Pending", "the Gateway is not programmed"));
            let accepted = self.accepted(set, is_accepted);
            let programmed = if is_accepted {
                ObservedCondition::unless(set.object, "Programmed", waiting.as_ref())
            } else {
                ObservedCondition { r#type: "Programmed".into(), ..accepted.clone() }
            };
            let listeners = self.listeners(set, pending.as_ref(), &overlapping);
            self.set(
                set.object,
                set.stored,
                Status { conditions: vec![accepted, programmed], listeners, ..Status::default() },
            );
        }
        let status = Status {
            conditions: self.gateway_conditions(gateway, pending.as_ref()),
            addresses,
            listeners: self.listeners(&gateway.own, pending.as_ref(), &overlapping),
            // Older CRDs lack the field, and the API would drop it.
            attached_listener_sets: (!gateway.sets.is_empty() || gateway.own.stored.attached_listener_sets.is_some())
                .then_some(attached_sets),
            ..Status::default()
        };
        self.set(object, gateway.own.stored, status);
        let claimed = gateway.listeners().filter(|listener| listener.has_claim).map(Listener::port).collect_tree();
        let command = gateway
            .addresses
            .as_ref()
            .and_then(|_| address::sync_service(object, gateway.spec, &claimed, self.snapshot));
        if command.is_some() {
            self.changes.entry(object.key.clone()).or_default().command = command;
        }
    }

    fn gateway_conditions(&self, gateway: &Gateway<'_>, pending: Option<&Problem>) -> Vec<ObservedCondition> {
        let object = gateway.own.object;
        let has_accepted = gateway.listeners().any(|listener| self.rejection(listener).is_none());
        let is_accepted = gateway.own.rejection.is_none() && has_accepted;
        let invalid = (!is_accepted).then(|| Problem::new("Invalid", "the Gateway is not accepted"));
        let unresolved = gateway.own.listeners.iter().find(|listener| listener.unresolved.is_some());
        let unresolved =
            unresolved.map(|one| Problem::new("ListenersNotResolved", format!("see the listener {}", one.spec.name)));
        let client_certificate = gateway.client_certificate.as_ref().and_then(|result| result.as_ref().err());
        let mut conditions = vec![
            self.accepted(&gateway.own, is_accepted),
            ObservedCondition::unless(object, "Programmed", invalid.as_ref().or(pending)),
            ObservedCondition::unless(object, "ResolvedRefs", client_certificate.or(unresolved.as_ref())),
        ];
        let frontend = &gateway.spec.tls.frontend;
        let mut all =
            frontend.per_port.iter().map(|port| &port.tls).chain([&frontend.default]).flat_map(|tls| &tls.validation);
        if all.any(FrontendValidation::is_insecure) {
            let insecure = Problem::new("ConfigurationChanged", "clients without a valid certificate are admitted");
            conditions.push(ObservedCondition::new(object, "InsecureFrontendValidationMode", true, &insecure));
        }
        conditions
    }

    fn accepted(&self, parent: &Parent<'_>, is_accepted: bool) -> ObservedCondition {
        let invalid = parent.listeners.iter().filter(|listener| !self.is_usable(listener));
        let invalid: Vec<&str> = invalid.map(|listener| listener.spec.name.as_str()).collect();
        let problem = match &parent.rejection {
            Some(rejection) => rejection.clone(),
            None if is_accepted && invalid.is_empty() => Problem::new("Accepted", ""),
            None => Problem::new("ListenersNotValid", format!("invalid listeners: {}", invalid.join(", "))),
        };
        ObservedCondition::new(parent.object, "Accepted", is_accepted, &problem)
    }

    /// The addresses at which the Gateway is reachable, and why it is not programmed.
    fn addresses(&self, gateway: &Gateway<'_>) -> (Vec<Address>, Option<Problem>) {
        let Some(requested) = address::requested(gateway.spec).ok().filter(|_| gateway.own.rejection.is_none()) else {
            return (Vec::new(), Some(Problem::new("Invalid", "the Gateway is not accepted")));
        };
        let idle = (self.nodes.count == 0).then(|| Problem::new("Pending", "no ingress node is listening"));
        let (all, problem): (Vec<IpAddr>, _) = if let Some(assigned) = &gateway.addresses {
            let is_waiting = assigned.is_empty() || requested.iter().any(|ip| !assigned.contains(ip));
            let waiting = is_waiting.then(|| {
                let service = address::service_key(gateway.own.object).name;
                Problem::new(
                    "AddressNotAssigned",
                    format!("waiting for an address; see the events of the Service {service}"),
                )
            });
            (assigned.clone(), address::unusable(&requested, address::pools(self.snapshot)).or(waiting).or(idle))
        } else {
            let unusable = requested.iter().find(|ip| !self.nodes.addresses.contains(ip)).map(|ip| {
                Problem::new(
                    "AddressNotUsable",
                    format!("{ip} is not the address of an ingress node, and there is no pool"),
                )
            });
            let all = self.nodes.addresses.iter().filter(|ip| requested.is_empty() || requested.contains(ip));
            (all.copied().collect(), idle.or(unusable))
        };
        let address = |ip: IpAddr| Address { r#type: Some("IPAddress".into()), value: ip.to_string() };
        (all.into_iter().take(MAX_ADDRESSES).map(address).collect(), problem)
    }

    /// A port that no node could bind stays in the table, so that the nodes try again.
    fn rejection(&self, listener: &Listener<'_>) -> Option<Problem> {
        let failed = self.nodes.failed_to_bind(listener.port()).len();
        let message = || format!("no ingress node could bind port {}", listener.spec.port);
        let unbound = (failed > 0 && failed == self.nodes.count).then(|| Problem::new("PortUnavailable", message()));
        listener.rejection.clone().or(unbound)
    }

    fn is_usable(&self, listener: &Listener<'_>) -> bool {
        listener.is_valid() && self.rejection(listener).is_none()
    }

    fn listeners(
        &self,
        parent: &Parent<'_>,
        pending: Option<&Problem>,
        overlapping: &BTreeSet<&str>,
    ) -> Vec<ListenerStatus> {
        let object = parent.object;
        let status = |listener: &Listener<'_>| {
            let rejection = self.rejection(listener);
            let conflict = rejection.as_ref().filter(|problem| problem.reason.ends_with("Conflict"));
            let failed = self.nodes.failed_to_bind(listener.port());
            let (is_programmed, programmed) = match (conflict, pending) {
                (Some(conflict), _) => (false, conflict.clone()),
                _ if !self.is_usable(listener) => (false, Problem::new("Invalid", "the listener is not valid")),
                (_, Some(pending)) => (false, Problem::new("Pending", &pending.message)),
                _ if failed.is_empty() => (true, Problem::new("Programmed", "")),
                _ => (true, Problem::new("Programmed", format!("failed to bind the port on {}", failed.join(", ")))),
            };
            let mut conditions = vec![
                ObservedCondition::unless(object, "Accepted", rejection.as_ref()),
                ObservedCondition::new(object, "Programmed", is_programmed, &programmed),
                ObservedCondition::unless(object, "ResolvedRefs", listener.unresolved.as_ref()),
                ObservedCondition::new(
                    object,
                    "Conflicted",
                    conflict.is_some(),
                    conflict.unwrap_or(&Problem::new("NoConflicts", "")),
                ),
            ];
            if overlapping.contains(&*listener.id) {
                let overlap =
                    Problem::new("OverlappingHostnames", "another listener on the port matches the same host names");
                conditions.push(ObservedCondition::new(object, "OverlappingTLSConfig", true, &overlap));
            }
            let kind = |kind: &RouteKind| GroupKind { group: Some(GROUP.into()), kind: kind.name().into() };
            ListenerStatus {
                name: listener.spec.name.clone(),
                supported_kinds: listener.kinds.iter().map(kind).collect(),
                attached_routes: self.attached_routes.get(&listener.id).copied().unwrap_or_default(),
                conditions,
            }
        };
        parent.listeners.iter().map(status).collect()
    }
}

/// The CRDs fill in the group and the kind, so the stored status always has them.
fn parent_status(mut parent_ref: ObjectRef, conditions: Vec<ObservedCondition>) -> ParentStatus {
    parent_ref.group.get_or_insert_with(|| GROUP.into());
    parent_ref.kind.get_or_insert_with(|| "Gateway".into());
    ParentStatus { parent_ref, controller_name: CONTROLLER.into(), conditions }
}

/// The listeners with TLS whose host names overlap with those of another on their port.
fn overlapping<'a>(gateway: &'a Gateway<'_>) -> BTreeSet<&'a str> {
    let listeners =
        || gateway.listeners().filter(|one| one.has_claim && one.protocol.is_some_and(ListenerProtocol::is_tls));
    let mut ports = BTreeMap::<u16, HostMap<&str>>::new();
    for listener in listeners() {
        ports.entry(listener.spec.port).or_default().0.insert(listener.pattern.clone(), &listener.id);
    }
    let mut all = BTreeSet::new();
    for listener in listeners() {
        let wider = |other: &&'a str| (**other != *listener.id).then_some(*other);
        if let Some(other) = ports.get(&listener.spec.port).and_then(|hosts| hosts.find_map(&listener.pattern, wider)) {
            all.extend([other, &*listener.id]);
        }
    }
    all
}

//! Resolves the objects of one snapshot: the Gateways of the built-in proxy, their listeners, and the attached routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::address;
use super::claims::{Claims, Reserved, reject_indistinct};
use super::listener::{Listener, ListenerProtocol};
use super::references::{References, Referrer};
use super::spec::{self, ClassSpec, Decoded, GatewaySpec, ListenerSetSpec, ListenerSpec, RouteKind, RouteSpec};
use super::status::{CONTROLLER, ObjectRef, Problem, Status};
use shoal_kube::object::Object;
use shoal_model::{CollectTree as _, ObjectKey, SharedSort as _};
use shoal_plan::Snapshot;
use shoal_plan::cluster::worker_scope::gateway::{GATEWAY_CLASSES, GATEWAYS, GROUP, LISTENER_SETS};
use shoal_route::table::RouterName;

pub type Route<'a> = (RouteKind, Decoded<'a, RouteSpec>);

/// The decoded objects. Each list starts with the oldest.
pub struct Objects<'a> {
    pub references: References<'a>,
    /// Only those of this controller.
    pub classes: Vec<Decoded<'a, ClassSpec>>,
    pub gateways: Vec<Decoded<'a, GatewaySpec>>,
    sets: Vec<Decoded<'a, ListenerSetSpec>>,
    pub routes: Vec<Route<'a>>,
}

pub struct Resolution<'a> {
    pub gateways: Vec<Gateway<'a>>,
    /// For each of [`Objects::routes`], its parents of this controller.
    pub attachments: Vec<Vec<Attachment<'a>>>,
}

pub struct Gateway<'a> {
    pub spec: &'a GatewaySpec,
    pub own: Parent<'a>,
    /// Its `ListenerSet`s, in the order of precedence.
    pub sets: Vec<Parent<'a>>,
    /// `None` if it shares the addresses of the ingress nodes.
    pub addresses: Option<Vec<IpAddr>>,
    pub client_certificate: Option<Result<ObjectKey, Problem>>,
}

/// A Gateway or `ListenerSet`, as the owner of listeners.
pub struct Parent<'a> {
    pub object: &'a Arc<Object>,
    pub stored: &'a Status,
    /// Why it is not accepted, whatever its listeners are.
    pub rejection: Option<Problem>,
    pub listeners: Vec<Listener<'a>>,
}

/// The outcome of one `parentRef`.
pub struct Attachment<'a> {
    pub parent_ref: &'a ObjectRef,
    pub gateway: &'a ObjectKey,
    pub listeners: Result<Vec<(RouterName, ListenerProtocol)>, Problem>,
}

impl<'a> Objects<'a> {
    /// `None` if the proxy is turned off.
    pub fn read(snapshot: &'a Snapshot) -> Option<Self> {
        if !snapshot.ingress_settings().is_enabled {
            return None;
        }
        let mut classes = spec::list::<ClassSpec>(snapshot, GATEWAY_CLASSES);
        classes.retain(|class| class.spec().controller_name == CONTROLLER);
        let of_kind = |(kind, resource)| spec::list(snapshot, resource).into_iter().map(move |route| (kind, route));
        let mut routes: Vec<Route<'_>> = RouteKind::ALL.into_iter().flat_map(of_kind).collect();
        routes.shared_sort_by_key(|(_, route)| route.age());
        Some(Self {
            references: References::new(snapshot),
            classes,
            gateways: spec::list(snapshot, GATEWAYS),
            sets: spec::list(snapshot, LISTENER_SETS),
            routes,
        })
    }

    pub fn resolve(&self) -> Resolution<'_> {
        let snapshot = self.references.snapshot;
        let reserved = Reserved::new(snapshot, address::pools(snapshot).is_empty());
        let mut gateways: Vec<_> = self.gateways.iter().filter_map(|gateway| self.gateway(gateway)).collect();
        self.add_listener_sets(&mut gateways);
        let attachments = self.attach_routes(&mut gateways, &reserved);
        let mut shared = Claims::default();
        for gateway in &mut gateways {
            let mut dedicated = Claims::default();
            gateway.claim(if gateway.addresses.is_some() { &mut dedicated } else { &mut shared }, &reserved);
        }
        Resolution { gateways, attachments }
    }

    /// `None` if it belongs to another controller.
    fn gateway<'s>(&self, gateway: &'s Decoded<'a, GatewaySpec>) -> Option<Gateway<'s>> {
        let spec = gateway.spec();
        let object = gateway.object;
        let class = self.classes.iter().find(|class| *class.object.key.name == spec.gateway_class_name)?;
        let has_parameters = class.spec().parameters_ref.is_some() || spec.infrastructure.parameters_ref.is_some();
        let rejection = has_parameters.then(unsupported_parameters).or(address::requested(spec).err());
        let mut listeners = self.listeners(&spec.listeners, object, spec, object);
        reject_indistinct(&mut listeners);
        let snapshot = self.references.snapshot;
        let from = Referrer { kind: "Gateway", namespace: &object.key.namespace };
        let client_certificate = spec.tls.backend.client_certificate_ref.as_ref();
        Some(Gateway {
            spec,
            own: Parent { object, stored: gateway.status(), rejection, listeners },
            sets: Vec::new(),
            addresses: (!address::pools(snapshot).is_empty()).then(|| address::assigned(object, snapshot)),
            client_certificate: client_certificate
                .map(|to| self.references.certificate(from, to, "InvalidClientCertificateRef")),
        })
    }

    fn listeners<'s>(
        &self,
        specs: &'s [ListenerSpec],
        owner: &'s Object,
        gateway_spec: &GatewaySpec,
        gateway: &Object,
    ) -> Vec<Listener<'s>> {
        let kind = if owner.key.is(GATEWAYS) { "Gateway" } else { "ListenerSet" };
        let from_owner = Referrer { kind, namespace: &owner.key.namespace };
        let from_gateway = Referrer { kind: "Gateway", namespace: &gateway.key.namespace };
        let listener = |spec| {
            let mut listener = Listener::new(spec, from_owner, &owner.key.name, &self.references);
            listener.validate_clients(&gateway_spec.tls.frontend, from_gateway, &self.references);
            listener
        };
        specs.iter().map(listener).collect()
    }

    fn add_listener_sets<'s>(&'s self, gateways: &mut [Gateway<'s>]) {
        let mut by_key: BTreeMap<_, _> =
            gateways.iter_mut().map(|one| (one.own.object.key.clone(), one)).collect_tree();
        for set in &self.sets {
            let namespace = &set.object.key.namespace;
            let key = parent_key(&set.spec().parent_ref, namespace);
            let Some(gateway) = key.and_then(|key| by_key.get_mut(&key)) else { continue };
            let parent = gateway.own.object;
            let allowed = &gateway.spec.allowed_listeners.namespaces;
            let rejection = if self.references.admits(allowed, "None", &parent.key.namespace, namespace) {
                gateway.own.rejection.as_ref().map(|_| Problem::new("ParentNotAccepted", "the Gateway is not accepted"))
            } else {
                Some(Problem::new("NotAllowed", "allowedListeners of the Gateway does not admit this namespace"))
            };
            let specs = if rejection.is_none() { set.spec().listeners.as_slice() } else { &[] };
            let listeners = self.listeners(specs, set.object, gateway.spec, parent);
            gateway.sets.push(Parent { object: set.object, stored: set.status(), rejection, listeners });
        }
    }

    fn attach_routes<'s>(&'s self, gateways: &mut [Gateway<'s>], reserved: &Reserved) -> Vec<Vec<Attachment<'s>>> {
        let mut parents = BTreeMap::new();
        for gateway in gateways {
            let object: &'s Object = gateway.own.object;
            parents.extend(gateway.parents_mut().map(|parent| (parent.object.key.clone(), (&object.key, parent))));
        }
        let mut all = Vec::with_capacity(self.routes.len());
        for (position, route) in self.routes.iter().enumerate() {
            let attach = |parent_ref: &'s ObjectRef| {
                let (gateway, parent) = parents.get_mut(&parent_key(parent_ref, &route.1.object.key.namespace)?)?;
                let listeners = parent.attach(position, route, parent_ref, &self.references, reserved);
                Some(Attachment { parent_ref, gateway, listeners })
            };
            all.push(route.1.spec().parent_refs.iter().filter_map(attach).collect());
        }
        all
    }
}

pub fn unsupported_parameters() -> Problem {
    Problem::new("InvalidParameters", "parametersRef is not supported")
}

fn parent_key(to: &ObjectRef, default_namespace: &str) -> Option<ObjectKey> {
    let resource = match to.group_kind(GROUP, "Gateway") {
        (GROUP, "Gateway") => GATEWAYS,
        (GROUP, "ListenerSet") => LISTENER_SETS,
        _ => return None,
    };
    Some(ObjectKey::new(resource, to.namespace.as_deref().unwrap_or(default_namespace), &to.name))
}

impl<'a> Gateway<'a> {
    pub fn parents(&self) -> impl Iterator<Item = &Parent<'a>> {
        std::iter::once(&self.own).chain(&self.sets)
    }

    fn parents_mut(&mut self) -> impl Iterator<Item = &mut Parent<'a>> {
        std::iter::once(&mut self.own).chain(&mut self.sets)
    }

    pub fn listeners(&self) -> impl Iterator<Item = &Listener<'a>> {
        self.parents().flat_map(|parent| &parent.listeners)
    }

    fn claim(&mut self, claims: &mut Claims, reserved: &Reserved) {
        if self.own.rejection.is_some() {
            return;
        }
        let is_shared = self.addresses.is_none();
        for listener in self.parents_mut().flat_map(|parent| &mut parent.listeners) {
            claims.claim(listener, reserved);
        }
        // A TLSRoute is selected by the port's own entries. On shared addresses, the entries also keep the listener of a
        // newer Gateway from taking a host name away from a route.
        for listener in self.parents_mut().flat_map(|parent| &mut parent.listeners) {
            if is_shared || listener.kinds.contains(&RouteKind::Tls) {
                claims.claim_route_hosts(listener);
            }
        }
    }
}

impl Parent<'_> {
    /// Attaches a route to the listeners that `to` selects. As the specification requires, they need not be valid.
    fn attach(
        &mut self,
        position: usize,
        (kind, route): &Route<'_>,
        to: &ObjectRef,
        references: &References<'_>,
        reserved: &Reserved,
    ) -> Result<Vec<(RouterName, ListenerProtocol)>, Problem> {
        if self.rejection.is_some() {
            return Err(Problem::new("NoMatchingParent", "the parent is not accepted"));
        }
        let namespace = &route.object.key.namespace;
        let mut attached = Vec::new();
        // The failures, from the least to the most specific.
        let mut failures = BTreeSet::from([(0, "NoMatchingParent", "no listener has this sectionName and port")]);
        for listener in &mut self.listeners {
            let spec = listener.spec;
            if to.section_name.as_ref().is_some_and(|name| *name != spec.name)
                || to.port.is_some_and(|port| port != spec.port)
            {
                continue;
            }
            let is_allowed = listener.kinds.contains(kind)
                && references.admits(&spec.allowed_routes.namespaces, "Same", listener.namespace, namespace);
            let Some(protocol) = listener.protocol.filter(|_| is_allowed) else {
                failures.insert((1, "NotAllowedByListeners", "no listener allows this kind of route and namespace"));
                continue;
            };
            let mut hosts = listener.intersect(&route.spec().hostnames);
            let intersecting = hosts.len();
            // The owner of a listener may delegate its host name to the routes of other namespaces.
            let user = |host: &String| if *host == listener.pattern { listener.namespace } else { &**namespace };
            hosts.retain(|host| !reserved.has_host(host, listener, user(host)));
            hosts.retain(|host| listener.route_kinds.get(host).is_none_or(|first| first == kind));
            if intersecting == 0 {
                failures.insert((2, "NoMatchingListenerHostname", "no listener has a matching host name"));
            } else if hosts.is_empty() {
                failures.insert((3, "HostnameConflict", "an Ingress or a route of another kind has the host name"));
            } else {
                attached.push((Arc::clone(&listener.id), protocol));
            }
            for host in hosts {
                listener.route_kinds.entry(host.clone()).or_insert(*kind);
                let routes = listener.routes.entry(host).or_default();
                routes.extend((routes.last() != Some(&position)).then_some(position));
            }
        }
        match failures.pop_last().filter(|_| attached.is_empty()) {
            Some((_, reason, message)) => Err(Problem::new(reason, message)),
            None => Ok(attached),
        }
    }
}

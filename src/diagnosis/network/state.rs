//! The route table and the indexes that the traffic checks of one request share. They are not filtered by RBAC.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};

use super::served::{self, ServedPath};
use crate::checks::Checks;
use crate::facts::{Facts, Lookup};
use crate::kinds::ROUTES;
use crate::wire::{ApplicationState, Defect, PathLink};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, ResourceId};
use shoal_plan::Snapshot;
use shoal_plan::net::ingress::{self, review::IngressReviewer};
use shoal_plan::net::policies::reach::NamespacePolicies;
use shoal_plan::net::services::Services;
use shoal_plan::net::services::balancer::{self, ProxyRelation, TransportPort};
use shoal_route::backend::RouteOwner;
use shoal_route::failure::{BackendFailure, LookupFailure};
use shoal_route::table::{MaterialKind, RouteTable};

/// How long a new object may wait for the rest of its manifest and for the built-in controllers.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(10);
/// How long a new object may wait for an external controller, such as cert-manager or that of a cloud.
pub(super) const EXTERNAL_SETTLE_TIME: Duration = Duration::from_mins(5);
/// Maximum number of pods that are decoded for one check.
const MAX_SAMPLES: usize = 16;

pub(super) struct NetworkState<'a> {
    pub facts: &'a Facts<'a>,
    pub snapshot: &'a Snapshot,
    pub services: Arc<Services>,
    pub reviewer: IngressReviewer<'a>,
    pub table: RouteTable,
    /// The Ingresses that request a certificate for a host.
    pub with_tls: BTreeSet<ObjectKey>,
    /// The ports on which the proxy of any node listens.
    pub proxy_ports: BTreeSet<TransportPort>,
    /// The address of one such node.
    pub proxy_address: Option<IpAddr>,
    /// The ports of the nodes' addresses that a LoadBalancer Service has instead of the proxy.
    pub taken_ports: BTreeMap<TransportPort, ObjectKey>,
    pub lookups: BTreeMap<IpAddr, Vec<&'a LookupFailure>>,
    failures: BTreeMap<&'a RouteOwner, Vec<&'a BackendFailure>>,
    paths: BTreeMap<ObjectKey, Vec<ServedPath>>,
    policies: RefCell<BTreeMap<String, Rc<NamespacePolicies<'a>>>>,
    samples: RefCell<BTreeMap<ObjectKey, Vec<&'a Object>>>,
    secret_problems: RefCell<BTreeMap<(ObjectKey, MaterialKind), Option<String>>>,
}

/// The results for a route that are the same in every application.
#[derive(Default)]
pub(super) struct RouteReview {
    pub faults: Vec<Defect>,
    /// Faults of single backends. They do not concern an application whose own paths work.
    pub backend_faults: Vec<Defect>,
    pub unchecked: Vec<(PathLink, &'static str)>,
    pub notes: Vec<(ApplicationState, String)>,
}

impl<'a> NetworkState<'a> {
    pub(super) fn new(facts: &'a Facts<'a>) -> Self {
        let snapshot = facts.input.snapshot;
        let traffic = facts.input.traffic;
        let services = snapshot.projection::<Services>();
        let mut table = ingress::translate(snapshot, &services).unwrap_or_default();
        table.merge(traffic.gateway_routes.clone());
        let with_tls: BTreeSet<_> =
            ingress::tls_hosts(snapshot).iter().map(|(user, ..)| user.key.clone()).collect_tree();
        let nodes = || snapshot.list(id::NODES, None).filter(|node| !snapshot.is_unavailable(&node.key.name));
        let proxy_node = nodes().find(|node| !balancer::proxy_ports(node).is_empty());
        let mut state = Self {
            facts,
            snapshot,
            services: Arc::clone(&services),
            reviewer: IngressReviewer::new(snapshot),
            paths: served::by_route(&table, &with_tls),
            table,
            with_tls,
            proxy_ports: nodes().flat_map(|node| balancer::proxy_ports(node)).collect_tree(),
            proxy_address: proxy_node.and_then(|node| node_address(snapshot, &node.key.name)),
            taken_ports: BTreeMap::new(),
            lookups: BTreeMap::new(),
            failures: BTreeMap::new(),
            policies: RefCell::default(),
            samples: RefCell::default(),
            secret_problems: RefCell::default(),
        };
        for (key, service) in services.all() {
            if let ProxyRelation::Precedes { ports, .. } = &service.proxy {
                state.taken_ports.extend(ports.iter().map(|port| (*port, key.clone())));
            }
        }
        for failure in &traffic.failures.backends {
            state.failures.entry(&failure.owner).or_default().push(failure);
        }
        for failure in &traffic.failures.lookups {
            state.lookups.entry(failure.client).or_default().push(failure);
        }
        state
    }

    pub(super) fn paths(&self, route: &ObjectKey) -> &[ServedPath] {
        self.paths.get(route).map_or_default(Vec::as_slice)
    }

    /// The paths of a route whose backend has this name.
    pub(super) fn paths_to(&self, route: &ObjectKey, service: &str) -> &[ServedPath] {
        let paths = self.paths(route);
        let start = paths.partition_point(|path| *path.owner.service < *service);
        let end = paths.partition_point(|path| *path.owner.service <= *service);
        paths.get(start..end).unwrap_or_default()
    }

    /// The entries of all nodes for the backend of a path.
    pub(super) fn failures(&self, path: &ServedPath) -> Vec<&'a BackendFailure> {
        let all = self.failures.get(&*path.owner).into_iter().flatten().copied();
        all.filter(|failure| path.service_port().is_none_or(|port| *port.port == *failure.target)).collect()
    }

    pub(super) fn lookup(&self, resource: ResourceId, key: &ObjectKey) -> Lookup<&'a Arc<Object>> {
        self.facts.get(resource, &key.namespace, &key.name)
    }

    /// A route or Service, if the caller may read it.
    pub(super) fn visible(&self, key: &ObjectKey) -> Option<&'a Arc<Object>> {
        let resource = ROUTES.iter().copied().find(|resource| key.is(*resource));
        self.lookup(resource.unwrap_or(id::SERVICES), key).found()
    }

    /// `None` if the namespace has no NetworkPolicy that the caller may read.
    pub(super) fn policies(&self, namespace: &str) -> Option<Rc<NamespacePolicies<'a>>> {
        self.snapshot.list(id::NETWORK_POLICIES, Some(namespace)).next()?;
        self.facts.can_read(id::NETWORK_POLICIES, namespace).then(|| {
            let mut known = self.policies.borrow_mut();
            let read = || Rc::new(NamespacePolicies::new(self.snapshot, namespace));
            Rc::clone(known.entry(namespace.to_owned()).or_insert_with(read))
        })
    }

    /// The [`sample`] of a Service's pods.
    pub(super) fn sample_behind(&self, service: &Object) -> Vec<&'a Object> {
        let mut known = self.samples.borrow_mut();
        known.entry(service.key.clone()).or_insert_with(|| sample(&self.facts.selected_pods(service))).clone()
    }

    /// Why the proxy rejects a Secret. Loading a private key is slow, so the result is cached.
    pub(super) fn secret_problem(&self, secret: &Object, kind: MaterialKind) -> Option<String> {
        let check = self.facts.input.traffic.secret_problem?;
        let mut known = self.secret_problems.borrow_mut();
        known.entry((secret.key.clone(), kind)).or_insert_with(|| check(secret, kind)).clone()
    }

    /// The message of the newest warning with one of these reasons.
    pub(super) fn warning(&self, object: &Object, reasons: &[&str]) -> Option<String> {
        let event = self.facts.warnings(object).iter().find(|event| reasons.contains(&event.reason.as_str()))?;
        Some(event.message.clone())
    }

    /// Reports a fault, or only progress if `object` is younger than `wait`.
    pub(super) fn report_after(&self, wait: Duration, object: &Object, fault: Defect, checks: &mut Checks) {
        if self.facts.age(object) < wait {
            checks.unchecked(fault.link, &fault.message);
            checks.note(ApplicationState::Progressing, fault.message);
        } else {
            checks.report(fault);
        }
    }
}

impl RouteReview {
    pub(super) fn apply(&self, checks: &mut Checks) {
        self.faults.iter().for_each(|fault| checks.report(fault.clone()));
        self.unchecked.iter().for_each(|(link, reason)| checks.unchecked(*link, reason));
        self.notes.iter().for_each(|(state, summary)| checks.note(*state, summary.clone()));
    }
}

pub(super) fn node_address(snapshot: &Snapshot, node: &str) -> Option<IpAddr> {
    snapshot.nodes().get(node)?.internal.first().copied()
}

/// One pod of each owner and revision, except those that are terminating.
pub(super) fn sample<'o>(pods: &[&'o Arc<Object>]) -> Vec<&'o Object> {
    let mut seen = BTreeSet::new();
    let live = pods.iter().copied().map(|pod| &**pod).filter(|pod| !pod.is_terminating());
    let is_first = |pod: &&'o Object| {
        let pod: &'o Object = pod;
        let revision = shoal_plan::select::label(pod, "controller-revision-hash");
        seen.insert((pod.owner_uids().next().unwrap_or(pod.uid()), revision))
    };
    live.filter(is_first).take(MAX_SAMPLES).collect()
}

/// The containers of a pod, including its init containers.
pub(super) fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()))
}

/// The commands, arguments and literal environment values of a pod.
pub(super) fn parameters(pod: &Pod) -> impl Iterator<Item = &String> {
    containers(pod).flat_map(|container| {
        let values = container.env.iter().flatten().filter_map(|variable| variable.value.as_ref());
        container.command.iter().chain(&container.args).flatten().chain(values)
    })
}

/// The host names, numbers and other words in the [`parameters`] of a pod.
pub(super) fn words(pod: &Pod) -> impl Iterator<Item = &str> {
    parameters(pod).flat_map(|text| text.split(|it: char| !it.is_ascii_alphanumeric() && it != '-' && it != '.'))
}

/// The Service that `name` would be for a pod in `namespace`.
pub(super) fn service_named(name: &str, namespace: &str) -> Option<ObjectKey> {
    match *name.split('.').collect::<Vec<_>>() {
        [service] => Some(ObjectKey::new(id::SERVICES, namespace, service)),
        [service, namespace] | [service, namespace, "svc", ..] | [_, service, namespace, "svc", ..] => {
            Some(ObjectKey::new(id::SERVICES, namespace, service))
        }
        _ => None,
    }
}

/// Joins the first few items.
pub(super) fn enumerate(items: impl IntoIterator<Item = String>) -> String {
    const MAX_ITEMS: usize = 10;
    let mut items: Vec<String> = items.into_iter().take(MAX_ITEMS + 1).collect();
    if let Some(excess) = items.get_mut(MAX_ITEMS) {
        "and more".clone_into(excess);
    }
    if items.is_empty() { "none".into() } else { items.join(", ") }
}

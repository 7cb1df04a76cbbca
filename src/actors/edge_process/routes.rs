//! Whether this node serves Ingresses and Gateways, and with which routes and certificates.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::EdgeHandle;
use super::materials::MaterialReader;
use shoal_controllers::networking::gateway;
use shoal_edge::ingress::{IngressConfig, PeerSettings};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};
use shoal_plan::cluster::defaults::ClosedDefault;
use shoal_plan::net::ingress::reach::backend_access;
use shoal_plan::net::ingress::{IngressTranslator, nodes};
use shoal_plan::net::policies::peers::PodDirectory;
use shoal_plan::net::services::Services;
use shoal_plan::net::{acme, ingress};
use shoal_plan::{Follows, Snapshot, select};
use shoal_route::access::BackendAccess;
use shoal_route::table::{MaterialKind, RouteTable};
use shoal_view::{ObjectCache, Subscription};

/// How long a node without a vote or a record keeps serving, so that clients can follow the Ingresses' status.
const LINGER: Duration = Duration::from_secs(300);

/// Why a node serves Ingresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Duty {
    /// It does not.
    None,
    /// It has the Ingress label.
    Labelled,
    /// It votes or the leader has recorded it, and no node has the label.
    Default,
    /// It served, and has neither a vote nor a record now. It stops at this time.
    Lingering(Instant),
}

/// What the proxy should do.
pub(super) enum RouteDecision {
    /// Continue with what it has.
    Keep,
    /// Close its ports.
    Close,
    /// Serve this.
    Serve(IngressConfig),
}

/// Evaluates routes; follows Secrets only while there are routes, and ConfigMaps only while there are Gateways.
pub(super) struct RouteSource {
    node: String,
    cache: Arc<ObjectCache>,
    handle: Arc<EdgeHandle>,
    duty: Duty,
    gateway_objects: Option<Arc<Subscription>>,
    secrets: Option<Arc<Subscription>>,
    config_maps: Option<Arc<Subscription>>,
    /// Followed while a route has an external name.
    policies: Option<Arc<Subscription>>,
    /// Followed while there also is a NetworkPolicy.
    pods: Option<Arc<Subscription>>,
    materials: MaterialReader,
    translator: IngressTranslator,
}

impl RouteSource {
    pub fn new(node: &str, cache: Arc<ObjectCache>, handle: Arc<EdgeHandle>) -> Self {
        let (node, materials) = (node.to_owned(), MaterialReader::default());
        Self {
            node,
            cache,
            handle,
            duty: Duty::None,
            gateway_objects: None,
            secrets: None,
            config_maps: None,
            policies: None,
            pods: None,
            materials,
            translator: IngressTranslator::default(),
        }
    }

    /// Takes into account that a running edge process serves Ingresses.
    pub fn inherit(&mut self, is_serving: bool) {
        if is_serving && self.duty == Duty::None {
            self.duty = Duty::Default;
        }
    }

    pub fn is_advertised(&self) -> bool {
        matches!(self.duty, Duty::Labelled | Duty::Default)
    }

    /// Whether a followed object that matters may have changed since the last call.
    pub fn take_changes(&self) -> bool {
        // The table does not name the objects that a Gateway lacks, so any object may be one of them.
        let has_gateways = self.config_maps.is_some();
        let inboxes = [
            (&self.gateway_objects, true),
            (&self.secrets, has_gateways),
            (&self.config_maps, true),
            (&self.policies, true),
            (&self.pods, true),
        ];
        let has_changed = inboxes.map(|(inbox, is_all_relevant)| {
            inbox.as_ref().map(|inbox| inbox.take()).is_some_and(|changes| {
                changes.everything
                    || changes.objects.iter().any(|change| is_all_relevant || self.materials.uses(&change.object.key))
            })
        });
        has_changed.contains(&true)
    }

    /// What the proxy should serve; `None` until the cache holds the objects that decide it.
    pub fn evaluate(&mut self, is_voter: bool, is_worker: bool) -> Option<RouteDecision> {
        let snapshot = self.cache.snapshot();
        let own = snapshot.get(&ObjectKey::new(id::NODES, "", &self.node));
        let is_released = !is_voter && own.is_some_and(|node| nodes::is_released(node));
        let label = if is_released { Some(false) } else { label(&snapshot, &self.node) };
        // A replica of an older release sends a recorded worker no routes. That must not close the ports at once.
        let may_lack_routes = is_worker
            && own.is_some_and(|node| select::label(node, nodes::RECORD_LABEL) == Some(nodes::PROVISIONAL))
            && snapshot.list(id::INGRESSES, None).chain(snapshot.list(gateway::GATEWAYS, None)).next().is_none();
        let is_recorded = !may_lack_routes && own.is_some_and(|node| nodes::is_recorded(node));
        self.duty = self.duty.next(label, is_voter || is_recorded, Instant::now());
        let is_on_duty = self.duty != Duty::None && snapshot.ingress_settings().is_enabled;
        let (cache, handle) = (&self.cache, &self.handle);
        follow(&mut self.gateway_objects, is_on_duty, gateway::RESOURCES, cache, handle)?;
        // A new snapshot after each step: its objects may have arrived after the previous one was taken.
        let snapshot = cache.snapshot();
        let has_gateways = is_on_duty && snapshot.list(gateway::GATEWAYS, None).next().is_some();
        let has_routes = has_gateways || is_on_duty && ingress::ingresses(&snapshot).next().is_some();
        let secrets = follow(&mut self.secrets, has_routes, &[id::SECRETS], cache, handle);
        follow(&mut self.config_maps, has_gateways, &[id::CONFIG_MAPS], cache, handle).and(secrets)?;
        let snapshot = if has_gateways { cache.snapshot() } else { snapshot };
        if !has_routes {
            self.translator = IngressTranslator::default();
            self.policies = None;
            self.pods = None;
        }
        let config = if has_routes { Some(self.config(&snapshot, has_gateways)?) } else { None };
        Some(match config.filter(|config| !config.routes.ports.is_empty()) {
            Some(config) => RouteDecision::Serve(config),
            // A worker without a label or a record is not sent Ingresses, so it cannot tell whether they still exist.
            None if is_on_duty && matches!(self.duty, Duty::Lingering(_)) => RouteDecision::Keep,
            None => RouteDecision::Close,
        })
    }

    fn config(&mut self, snapshot: &Snapshot, has_gateways: bool) -> Option<IngressConfig> {
        let services = snapshot.projection::<Services>();
        let mut routes = self.translator.translate(snapshot, &services).cloned().unwrap_or_default();
        if has_gateways {
            routes.merge(gateway::table(snapshot, &services));
        }
        let access = Arc::new(self.backend_access(snapshot, &routes)?);
        let settings = snapshot.ingress_settings();
        routes.set_challenges(acme::challenges(snapshot), settings.http_port, settings.https_port);
        let mut wanted = routes.materials();
        wanted.extend(settings.default_certificate.clone().map(|secret| (secret, MaterialKind::Certificate)));
        let (materials, events) = self.materials.read(&self.cache.snapshot(), wanted);
        if !events.is_empty() {
            self.handle.queue_events(events);
        }
        let peers = PeerSettings {
            trusted_proxies: settings.trusted_proxies.clone(),
            trusted_headers: settings.trusted_headers.as_slice().into(),
            proxy_protocol_from: settings.proxy_protocol_from.clone(),
            default_certificate: settings.default_certificate.clone(),
        };
        Some(IngressConfig { routes, materials, peers, access })
    }

    /// What the external names of `routes` may lead to; `None` until the cache holds the policies and pods.
    fn backend_access(&mut self, snapshot: &Snapshot, routes: &RouteTable) -> Option<BackendAccess> {
        let users = routes.external_name_users();
        let is_needed = !users.is_empty() && ClosedDefault::ProxyBackends.is_in_force(snapshot);
        let (cache, handle) = (&self.cache, &self.handle);
        follow(&mut self.policies, is_needed, &[id::NETWORK_POLICIES], cache, handle)?;
        let has_policies = is_needed && cache.snapshot().list(id::NETWORK_POLICIES, None).next().is_some();
        follow(&mut self.pods, has_policies, &[id::PODS], cache, handle)?;
        if has_policies {
            cache.keep::<PodDirectory>();
        }
        Some(if is_needed { backend_access(&cache.snapshot(), &users) } else { BackendAccess::default() })
    }
}

/// Starts or ends a subscription. `None` while it is needed and the cache does not hold its objects.
fn follow(
    slot: &mut Option<Arc<Subscription>>,
    is_needed: bool,
    resources: &'static [ResourceId],
    cache: &ObjectCache,
    handle: &EdgeHandle,
) -> Option<()> {
    if !is_needed {
        *slot = None;
        return Some(());
    }
    let subscribe = || {
        let wake = Arc::clone(&handle.applied.wake);
        cache.subscribe(Follows::Resources(resources), move || wake.notify_one())
    };
    slot.get_or_insert_with(subscribe).has_begun().then_some(())
}

impl Duty {
    /// `label` is whether this node has the Ingress label, or `None` if no node has it.
    fn next(self, label: Option<bool>, is_default: bool, now: Instant) -> Self {
        match (label, self) {
            (Some(true), _) => Self::Labelled,
            (None, _) if is_default => Self::Default,
            (None, Self::Default) => Self::Lingering(now + LINGER),
            (None, Self::Lingering(until)) if now < until => self,
            _ => Self::None,
        }
    }
}

fn label(snapshot: &Snapshot, node: &str) -> Option<bool> {
    let labelled = snapshot.list(id::NODES, None).filter(|object| nodes::is_labelled(object));
    labelled.map(|object| *object.key.name == *node).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_role_keeps_the_ports_open_for_a_while_and_a_label_decides_at_once() {
        let now = Instant::now();
        let lingering = Duty::Lingering(now + LINGER);
        for (before, label, is_voter, at, after) in [
            (Duty::None, None, true, now, Duty::Default),
            (Duty::None, None, false, now, Duty::None),
            (Duty::Default, None, false, now, lingering),
            (lingering, None, false, now + LINGER / 2, lingering),
            (lingering, None, false, now + LINGER, Duty::None),
            (lingering, None, true, now, Duty::Default),
            (Duty::Default, Some(false), true, now, Duty::None),
            (Duty::None, Some(true), false, now, Duty::Labelled),
            (Duty::Labelled, None, false, now, Duty::None),
        ] {
            assert_eq!(before.next(label, is_voter, at), after, "{before:?} {label:?} {is_voter}");
        }
    }
}

//! Translates Ingresses into the route table of the built-in proxy, and reports what cannot be served as written.
//!
//! Each version of an Ingress is parsed once. A table is then assembled host by host, so an invalid Ingress affects
//! only its own routes. Access rules fail closed: a route whose rule cannot be enforced answers 503.
//!
//! - One Ingress: `parsed` holds it, with its `annotations`, `paths` and `backend` references. `secrets` lists its Secrets.
//! - Who is served: `class` and `served` select Ingresses. `ownership` and `claim_times` assign hosts to namespaces.
//!   `dashboard` recognizes the rules that publish the dashboard. `alias` gives a host further names.
//! - The table: `translation` assembles it from each `host`, whose routes `precedence` orders and `rules` builds.
//!   `snippets` adds their header filters, and `https` the default redirect.
//!   `incremental` repeats that only for the hosts that a change affects.
//! - External names: `reach` limits the addresses that they lead to. `upgrade` exempts the routes of an older release.
//! - Reports: `review` produces each `finding` with the help of `index`. `offline` does so for manifests.
//!   `impact` classifies the ignored annotations.

mod alias;
mod annotations;
pub mod backend;
pub mod claim_times;
mod class;
pub mod dashboard;
pub mod finding;
mod host;
mod https;
mod impact;
mod incremental;
pub mod index;
pub mod nodes;
pub mod offline;
pub mod ownership;
mod parsed;
mod paths;
mod precedence;
pub mod reach;
pub mod review;
mod rules;
mod secrets;
mod served;
mod snippets;
mod translation;
pub mod upgrade;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

pub use self::class::{
    CLASS, CLASS_ANNOTATION, CONTROLLER, ClassDefaults, DEFAULT_CLASS, NGINX_CLASS, NGINX_CONTROLLER, ServedClasses,
    has_controller,
};
use self::dashboard::DashboardHost;
pub use self::incremental::IngressTranslator;
pub use self::nodes::NODE_LABEL;
pub use self::parsed::{ALLOW_HTTP_WRITES, INHERITED, SHARE_HOST};
pub(super) use self::parsed::{HostTls, ParsedIngress};
pub use self::secrets::referenced_secrets;
use self::served::ServedIngress;
pub use self::translation::{PLAIN_ROUTER, ROUTER, host_owners, tls_hosts, translate};
use crate::{Command, Snapshot, write};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
pub use shoal_route::backend::{RouteOwner, ServicePort};
pub use shoal_route::path;

/// When a served Ingress first named each host, in Unix seconds.
pub fn first_claim_times(snapshot: &Snapshot) -> BTreeMap<Arc<str>, i64> {
    let mut times = BTreeMap::new();
    for claim in ServedIngress::all(snapshot).iter().flat_map(ServedIngress::claims) {
        let first = times.entry(Arc::clone(&claim.host.name)).or_insert(i64::MAX);
        *first = claim.host.claimed.min(*first);
    }
    times
}

/// Decides whether `host` serves the dashboard. Returns `None` if no Ingress of the built-in proxy requests that.
pub fn dashboard_host(snapshot: &Snapshot, host: &str) -> Option<DashboardHost> {
    let mut candidates = snapshot.list(id::INGRESSES, Some(dashboard::NAMESPACE));
    if !candidates.any(|object| dashboard::requests_host(object, host) && is_ours(object, snapshot)) {
        return None;
    }
    let users = snapshot.list(id::INGRESSES, None).filter(|object| dashboard::uses_host(object, host));
    let oldest = users.filter(|object| is_ours(object, snapshot)).min_by(|left, right| oldest_first(left, right))?;
    let is_reserved = dashboard::requests_host(oldest, host);
    Some(if is_reserved { DashboardHost::Reserved } else { DashboardHost::UsedBy(oldest.key.clone()) })
}

/// Says on a node that its proxy has no port.
pub fn port_taken(node: &Object, message: &str) -> Command {
    write::event(node, true, "IngressPortInUse", message)
}

/// The Ingresses of the classes that the built-in proxy serves.
pub fn ingresses(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Object>> {
    let classes = ServedClasses::of(snapshot);
    snapshot.list(id::INGRESSES, None).filter(move |object| ServedIngress::of(object, &classes).is_some())
}

/// Whether this Ingress has a class of the built-in proxy, even if the proxy is turned off.
pub fn is_ours(object: &Object, snapshot: &Snapshot) -> bool {
    ServedIngress::of(object, &ServedClasses::of(snapshot)).is_some()
}

fn oldest_first(left: &Object, right: &Object) -> Ordering {
    let created = |object: &Object| object.meta.creation_timestamp.as_ref().map(|time| time.0);
    created(left).cmp(&created(right)).then_with(|| left.key.cmp(&right.key))
}

#[cfg(test)]
mod tests;

//! What an upgraded cluster exempts from the redirect to HTTPS and from the check of backends, and the lists of both.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};

use super::class::CLASS;
use super::parsed::{ALLOW_HTTP_WRITES, INHERITED};
use super::served::{ServedIngress, sort_claims};
use super::translation::{TranslationSettings, translate_claims};
use crate::cluster::worker_scope::gateway::{GRPC_ROUTES, HTTP_ROUTES, TCP_ROUTES, TLS_ROUTES, UDP_ROUTES};
use crate::net::services::Services;
use crate::{Command, Snapshot, select};
use shoal_kube::json::{at, list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, ResourceId};
use shoal_route::access::{ANY, target_name};
use shoal_route::backend::BackendTarget;
use shoal_route::filter::{ExternalAuth, RedirectedRequests, RouteFilter};
use shoal_route::rule::RouteRule;
use shoal_route::table::RouteTable;
use shoal_route::template::{ScopedVariable, Variable};

/// The annotation of the IngressClass `shoal` with the exempt backends: `NAMESPACE=HOST:PORT`, separated by spaces.
pub const ADMITTED_BACKENDS: &str = "shoal.dev/admitted-backends";
/// Maximum size of that list. It shares 256 KiB with the two lists of shared hosts.
const MAX_LIST_BYTES: usize = 50 << 10;
const ROUTES: [ResourceId; 5] = [HTTP_ROUTES, GRPC_ROUTES, TLS_ROUTES, TCP_ROUTES, UDP_ROUTES];

/// The Ingresses that the redirect to HTTPS would affect, for `shoal upgrade --dry-run`.
pub fn affected_by_redirect(snapshot: &Snapshot) -> Vec<String> {
    let line = |key: ObjectKey| {
        format!("Ingress {}/{} redirects GET and HEAD to HTTPS while its certificate is valid", key.namespace, key.name)
    };
    redirecting_ingresses(snapshot).into_iter().map(line).collect()
}

/// The Ingresses that serve writes over HTTP because they are older than the redirect, for `shoal status`.
pub fn redirect_exemptions(snapshot: &Snapshot) -> Vec<String> {
    let all = snapshot.list(id::INGRESSES, None);
    let exempt = all.filter(|ingress| select::annotation(ingress, ALLOW_HTTP_WRITES) == Some(INHERITED));
    let line = |ObjectKey { namespace, name, .. }: &ObjectKey| {
        format!("Ingress {namespace}/{name} accepts POST and other writes over HTTP ({ALLOW_HTTP_WRITES})")
    };
    exempt.map(|ingress| line(&ingress.key)).collect()
}

/// The writes that keep the clients of existing Ingresses working once these redirect.
pub fn exempt_from_redirect(snapshot: &Snapshot) -> Vec<Command> {
    let is_undecided = |key: &ObjectKey| {
        snapshot.get(key).is_some_and(|ingress| select::annotation(ingress, ALLOW_HTTP_WRITES).is_none())
    };
    let keys = redirecting_ingresses(snapshot).into_iter().filter(is_undecided);
    keys.map(|key| annotate(key, ALLOW_HTTP_WRITES, INHERITED)).collect()
}

/// The ExternalName backends and authentication URLs that would stay admitted, for `shoal upgrade --dry-run`.
pub fn affected_backends(snapshot: &Snapshot) -> Vec<String> {
    let line = |(namespace, target)| format!("the routes of the namespace {namespace} keep their backend {target}");
    backends_in_use(snapshot).into_iter().map(line).collect()
}

/// The backends that are exempt from NetworkPolicies, for `shoal status`.
pub fn backend_exemptions(snapshot: &Snapshot) -> Vec<String> {
    let line = |(namespace, target)| {
        format!("the routes of the namespace {namespace} reach {target} as the proxy ({ADMITTED_BACKENDS})")
    };
    admitted_entries(snapshot).map(line).collect()
}

/// The write that admits the backends in use, if any is missing. `None` while the IngressClass for the list is missing.
pub fn exempt_backends(snapshot: &Snapshot) -> Option<Vec<Command>> {
    let mut all = backends_in_use(snapshot);
    if all.is_empty() {
        return Some(Vec::new());
    }
    let class = own_class(snapshot)?;
    all.extend(admitted_entries(snapshot).map(|(namespace, target)| (namespace.to_owned(), target.to_owned())));
    let join = |entries: BTreeSet<String>| Vec::from_iter(entries).join(" ");
    let precise = all.iter().map(|(namespace, target)| format!("{namespace}={target}")).collect_tree();
    let coarse = all.iter().map(|(namespace, _)| format!("{namespace}={ANY}")).collect_tree();
    let mut forms = [join(precise), join(coarse)].into_iter();
    let list = forms.find(|list| list.len() <= MAX_LIST_BYTES).unwrap_or_else(|| format!("{ANY}={ANY}"));
    let is_missing = select::annotation(class, ADMITTED_BACKENDS) != Some(list.as_str());
    Some(Vec::from_iter(is_missing.then(|| annotate(class.key.clone(), ADMITTED_BACKENDS, &list))))
}

/// The exempt targets of each namespace.
pub(super) fn admitted_backends(snapshot: &Snapshot) -> BTreeMap<String, BTreeSet<String>> {
    let mut admitted: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (namespace, target) in admitted_entries(snapshot) {
        admitted.entry(namespace.to_owned()).or_default().insert(target.to_ascii_lowercase());
    }
    admitted
}

fn admitted_entries(snapshot: &Snapshot) -> impl Iterator<Item = (&str, &str)> {
    let list = own_class(snapshot).and_then(|class| select::annotation(class, ADMITTED_BACKENDS));
    list.unwrap_or_default().split_whitespace().filter_map(|entry| entry.split_once('='))
}

fn redirecting_ingresses(snapshot: &Snapshot) -> BTreeSet<ObjectKey> {
    let redirects = |filter: &RouteFilter| match filter {
        RouteFilter::PreferHttps(preference) => preference.requests != RedirectedRequests::None,
        _ => false,
    };
    let table = closed_table(snapshot, &snapshot.projection::<Services>());
    let rules = table.rules().filter(|rule| rule.filters.iter().any(redirects));
    rules.map(|rule| ObjectKey::new(id::INGRESSES, &rule.owner.namespace, &rule.owner.ingress)).collect_tree()
}

/// The routes of all Ingresses once the redirect is in force.
fn closed_table(snapshot: &Snapshot, services: &Services) -> RouteTable {
    if !snapshot.ingress_settings().is_enabled {
        return RouteTable::default();
    }
    let served = ServedIngress::all(snapshot);
    let claims = sort_claims(served.iter().flat_map(ServedIngress::claims));
    let mut settings = TranslationSettings::of(snapshot);
    settings.prefers_https = true;
    translate_claims(&claims, &settings, services)
}

/// Pairs of a namespace and a target.
fn backends_in_use(snapshot: &Snapshot) -> BTreeSet<(String, String)> {
    let services = snapshot.projection::<Services>();
    let table = closed_table(snapshot, &services);
    let mut all = BTreeSet::new();
    for backend in table.backends() {
        if let BackendTarget::External(host) = &backend.target {
            all.insert((backend.owner.namespace.to_string(), target_name(&host.name, host.port)));
        }
    }
    for rule in table.rules() {
        for filter in rule.filters.iter().flat_map(RouteFilter::members) {
            let RouteFilter::ExternalAuth(auth) = filter else { continue };
            let targets = ["http", "https"].into_iter().filter_map(|scheme| auth_target(auth, rule, scheme));
            all.extend(targets.map(|target| (rule.owner.namespace.to_string(), target)));
        }
    }
    let routes = ROUTES.into_iter().flat_map(|kind| snapshot.list(kind, None));
    for route in routes.filter(|_| snapshot.ingress_settings().is_enabled) {
        let targets = route_targets(route, &services);
        all.extend(targets.into_iter().map(|target| (route.key.namespace.to_string(), target)));
    }
    all
}

/// The server of an authentication URL for the clients that use `scheme`.
fn auth_target(auth: &ExternalAuth, rule: &RouteRule, scheme: &str) -> Option<String> {
    let default_port = |scheme: &str| if scheme == "https" { "443" } else { "80" };
    let service_port = rule.filters.iter().find_map(|filter| match filter {
        RouteFilter::Variables(variables) => Some(variables.service_port.as_str()),
        _ => None,
    });
    let url = auth.url.expand(|variable, url| {
        url.push_str(match variable {
            Variable::Scheme => scheme,
            Variable::Port => default_port(scheme),
            Variable::Host | Variable::HostWithPort | Variable::Scoped(ScopedVariable::ServerName) => &rule.owner.host,
            Variable::Scoped(ScopedVariable::Namespace) => &rule.owner.namespace,
            Variable::Scoped(ScopedVariable::IngressName) => &rule.owner.ingress,
            Variable::Scoped(ScopedVariable::ServiceName) => &rule.owner.service,
            Variable::Scoped(ScopedVariable::ServicePort) => service_port.unwrap_or_default(),
            _ => "/",
        });
    });
    let (scheme, rest) = url.split_once("://")?;
    let authority = rest.split(['/', '?']).next()?;
    let with_port = authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']'));
    let (host, port) = with_port.unwrap_or((authority, default_port(scheme)));
    Some(target_name(host.trim_matches(['[', ']']), port.parse().ok()?))
}

/// The ExternalName backends and mirrors of a route of Gateway API.
fn route_targets(route: &Object, services: &Services) -> Vec<String> {
    let value = route.value().unwrap_or_default();
    let rules = list(&value, "/spec/rules");
    let backends = || rules.iter().flat_map(|rule| list(rule, "/backendRefs"));
    let filters = rules.iter().chain(backends()).flat_map(|holder| list(holder, "/filters"));
    let mirrors = filters.map(|filter| at(filter, "/requestMirror/backendRef"));
    let target = |reference: &Value| {
        let namespace = at(reference, "/namespace").as_str().unwrap_or(&route.key.namespace);
        let service = services.get(&ObjectKey::new(id::SERVICES, namespace, text(reference, "/name")))?;
        Some(target_name(service.external_name.as_deref()?, at(reference, "/port").as_u64()?.try_into().ok()?))
    };
    backends().chain(mirrors).filter_map(target).collect()
}

fn own_class(snapshot: &Snapshot) -> Option<&Arc<Object>> {
    snapshot.get(&ObjectKey::new(id::INGRESS_CLASSES, "", CLASS))
}

fn annotate(key: ObjectKey, name: &str, value: &str) -> Command {
    Command::Patch { key, subresource: None, body: json!({ "metadata": { "annotations": { name: value } } }) }
}

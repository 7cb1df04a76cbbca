//! Translates Traefik's routes into Ingresses of the built-in proxy.
//!
//! The proxy takes over Traefik's IngressClass, and serves plain Ingresses as they are. Every other route gets generated
//! Ingresses, which its original owns. The originals stay, so that Helm can upgrade their releases. A route that cannot
//! be translated, or is not imported, answers 503: its requests never reach a broader route.
//!
//! - `config`, `routes`, `rule` and `backend` reconstruct Traefik's routers.
//! - `middleware`, `headers` and `redirect` compute the effect of their middlewares.
//! - `layout` orders the routes of each host, and `output` builds their objects.
//! - `guard` handles later edits of the originals, and `keep` an import in which Traefik stays.

mod backend;
mod config;
mod guard;
mod headers;
mod keep;
mod layout;
mod middleware;
mod output;
mod redirect;
mod routes;
mod rule;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_kube::json::{at, list, text};
use shoal_model::ObjectKey;
use shoal_plan::net::ingress::{ALLOW_HTTP_WRITES, CONTROLLER, SHARE_HOST};
use shoal_plan::write::set_at;

use self::config::{CLASSES, INGRESSES, TraefikConfig, fields, non_empty, strings};
use self::layout::{RoutePart, RoutesByHost};
use self::output::{NGINX_PREFIX, REPLACED, TRANSLATED_FROM, annotate};
use self::routes::{RouteSchemes, TraefikRoute};
use crate::objects::{ClusterObjects, ImportContext, key_text, object_key, of_resource, of_resource_mut};
use crate::report::ImportReport;

/// Backends that have no purpose without Traefik.
const INTERNAL_SERVICES: [&str; 4] = ["api@internal", "dashboard@internal", "ping@internal", "prometheus@internal"];
/// Parts of the names of Traefik's options that have no translation, and the advice for each.
const OPTION_NOTES: [(&str, &str); 4] = [
    (
        ".http.middlewares",
        "The middlewares of Traefik's entry points apply only to the imported routes. New Ingresses of its class are \
         denied; those of the class shoal, or without a class, need their own access rules.",
    ),
    ("forwardedheaders.", "Traefik trusts forwarding headers. Set ingress.trusted_proxies to the same addresses."),
    ("proxyprotocol.", "Traefik accepts the PROXY protocol. Set ingress.proxy_protocol_from to the same addresses."),
    ("providers.kubernetesgateway", "Traefik's Gateways are not translated. Set their gatewayClassName to shoal."),
];

/// The result so far. Sets remove the duplicates among the findings of an object's routes.
struct Translation<'t> {
    config: &'t TraefikConfig<'t>,
    objects: &'t mut ClusterObjects,
    generated: ClusterObjects,
    faults: BTreeSet<(ObjectKey, String)>,
    warnings: BTreeSet<(ObjectKey, String)>,
}

/// Translates the routes among `objects`, or prepares them for a Traefik that is imported too.
pub fn translate(context: &ImportContext<'_>, objects: &mut ClusterObjects, report: &mut ImportReport) {
    let config = TraefikConfig::read(context);
    let routes = routes::collect(&config);
    if routes.is_empty() && !config.is_installed() {
        return;
    }
    let mut hosts = layout::group_by_host(&routes);
    if keep::is_kept(&config, objects) {
        keep::prepare(&config, &hosts, objects, report);
        return;
    }
    take_over_classes(&config, objects, report);
    let replaced = layout::replaced_objects(&routes, &hosts);
    // Routes of other namespaces matter only on the hosts that this import uses.
    let is_in_scope = |key: &ObjectKey| objects.contains_key(key) || context.options.skip.contains(key);
    hosts.retain(|_, routes| routes.iter().any(|route| is_in_scope(route.key)));
    let mut translation = Translation {
        config: &config,
        objects,
        generated: ClusterObjects::new(),
        faults: BTreeSet::new(),
        warnings: BTreeSet::new(),
    };
    for route in &routes {
        translation.adapt_original(route, replaced.contains(route.key));
    }
    for (host, routes) in &hosts {
        translation.add_host(host, &layout::arrange(&config, host, routes, &replaced));
    }
    translation.review_other_resources();
    translation.review_target(&hosts);
    translation.finish(report);
    share_hosts(&config, &hosts, objects);
    let service = context.source.get(&object_key("services", "kube-system", "traefik"));
    if let Some(address) = service.and_then(|service| non_empty(text(service, "/status/loadBalancer/ingress/0/ip"))) {
        report
            .note(format!("Clients reach Traefik at {address}. Point DNS at the addresses in: kubectl get ingress -A"));
    }
}

impl Translation<'_> {
    fn adapt_original(&mut self, route: &TraefikRoute<'_>, is_replaced: bool) {
        let Some(object) = self.objects.get_mut(route.key) else { return };
        if is_replaced && *route.key.resource == *INGRESSES {
            // A canary without a weight gets no requests, but supplies its certificates. Helm preserves added
            // annotations, whereas it would revert a changed class.
            annotate(object, &format!("{NGINX_PREFIX}canary"), "true");
            annotate(object, REPLACED, "true");
        }
        match route.schemes {
            RouteSchemes::Private => self.refuse(route.key, "it is not on the entry point web or websecure"),
            RouteSchemes::Unreachable => {
                self.warn(route.key, "is not served: no plain HTTP request reaches it in Traefik");
            }
            RouteSchemes::Http => {}
            _ if output::uses_resolver(self.config, route.object) => self.warn(
                route.key,
                "the certificates of Traefik's ACME resolver are not imported; turn on automatic HTTPS, which covers \
                 the hosts in spec.tls of an Ingress",
            ),
            _ => {}
        }
        if !is_replaced
            && fields(at(route.object, "/metadata/annotations")).any(|(name, _)| name.starts_with(NGINX_PREFIX))
        {
            self.warn(route.key, "has annotations of ingress-nginx, which Traefik ignored and Shoal obeys");
        }
    }

    fn add_host(&mut self, host: &str, parts: &[RoutePart<'_>]) {
        let may_have_certificate = !self.config.all("tlsstores").is_empty()
            || parts.iter().any(|part| !at(part.route.object, "/spec/tls").is_null());
        for (index, part) in parts.iter().enumerate() {
            let plain_http = plain_http_annotation(part).filter(|_| may_have_certificate);
            let key = part.route.key;
            let place = format!("{}{}", non_empty(host).unwrap_or("*"), part.set.start());
            if part.is_original {
                if let Some(object) = self.objects.get_mut(key).filter(|_| part.requires_https) {
                    annotate(object, &format!("{NGINX_PREFIX}force-ssl-redirect"), "true");
                }
                if let Some((object, (name, value))) = self.objects.get_mut(key).zip(plain_http)
                    && at(object, "/metadata/annotations").get(&name).is_none()
                {
                    annotate(object, &name, value);
                }
            } else if self.config.is_imported(self.objects, key) && !self.config.context.options.skip.contains(key) {
                match output::serving_objects(self.config, host, part) {
                    Ok(mut objects) => {
                        if let Some((name, value)) = &plain_http {
                            let ingresses = objects.iter_mut().filter(|(key, _)| *key.resource == *INGRESSES);
                            ingresses.for_each(|(_, ingress)| annotate(ingress, name, value));
                        }
                        self.generated.extend(objects);
                    }
                    Err(why) => {
                        self.refuse(key, &why);
                        self.generated.extend([output::closing_ingress(&key.namespace, host, part)]);
                    }
                }
                if part.replaces_http {
                    self.warn(
                        key,
                        &format!("{place} differs between HTTP and HTTPS in Traefik; HTTP now redirects to HTTPS"),
                    );
                }
            } else if let Some(namespace) = self.closing_namespace(part, parts.get(index..).unwrap_or_default()) {
                let (closing, ingress) = output::closing_ingress(&namespace, host, part);
                self.warn(key, &format!("is not imported, so {} answers 503 for {place}", key_text(&closing)));
                self.generated.insert(closing, ingress);
            }
        }
    }

    /// The namespace in which to close a part that is not imported; `None` if no route could take its requests.
    fn closing_namespace(&self, part: &RoutePart<'_>, lower: &[RoutePart<'_>]) -> Option<String> {
        let key = part.route.key;
        let context = &self.config.context;
        let namespace = object_key("namespaces", "", &key.namespace);
        // A Helm upgrade can create a skipped Ingress again.
        if context.options.skip.contains(key)
            && (self.objects.contains_key(&namespace) || context.target.contains_key(&namespace))
        {
            return Some(key.namespace.to_string());
        }
        let is_exposed = |other: &&RoutePart<'_>| {
            other.set.overlaps(&part.set) && self.config.is_imported(self.objects, other.route.key)
        };
        lower.iter().find(is_exposed).map(|other| other.route.key.namespace.to_string())
    }

    fn review_other_resources(&mut self) {
        for plural in ["ingressroutes", "ingressroutetcps", "ingressrouteudps", "tlsoptions", "tlsstores"] {
            for (key, object) in self.config.all(plural) {
                match plural {
                    "tlsstores" => {
                        let secret = non_empty(text(object, "/spec/defaultCertificate/secretName")).unwrap_or("SECRET");
                        let setting = format!("{}/{secret}", key.namespace);
                        self.warn(key, &format!("has no effect; set ingress.default_certificate to {setting:?}"));
                    }
                    _ if !self.objects.contains_key(key) => {}
                    _ if self.config.is_ignored(key) => {
                        self.warn(key, "is not served: the source's Traefik ignores it too");
                    }
                    "tlsoptions" => {
                        self.warn(key, "has no effect; the proxy accepts TLS 1.2 and 1.3 with its own ciphers");
                    }
                    "ingressroutes" if list(object, "/spec/parentRefs").is_empty() => {}
                    "ingressroutes" => self.refuse(key, "parentRefs is not supported"),
                    _ => self.refuse(key, "TCP and UDP need a LoadBalancer Service or a Gateway"),
                }
            }
        }
    }

    /// An import changes no existing Ingress, so those of the same hosts may take precedence.
    fn review_target(&mut self, hosts: &RoutesByHost<'_>) {
        let context = self.config.context;
        for (key, ingress) in of_resource(context.target, INGRESSES) {
            let is_known = self.generated.contains_key(key) || context.source.contains_key(key);
            if is_known || !named_hosts(ingress).iter().any(|host| hosts.contains_key(host)) {
                continue;
            }
            let message = match origin(ingress) {
                Some(_) => {
                    "is from an earlier import and may hide the current routes; compare it with the new Ingresses"
                }
                None => "already uses a host of Traefik's routes, and may take precedence over them",
            };
            self.warn(key, message);
        }
    }

    fn finish(mut self, report: &mut ImportReport) {
        for (key, why) in &self.faults {
            let remedy = "Add --keep-traefik to run Traefik on Shoal, change the source, or --skip this object";
            report.decision(key, format!("cannot be translated: {why}. {remedy}"));
        }
        for (key, message) in self.warnings {
            report.warning(&key, message);
        }
        for (key, object) in self.generated.iter().filter(|(key, _)| !self.config.context.target.contains_key(*key)) {
            let origin = origin(object).unwrap_or_default();
            if text(object, "/kind") == "Secret" {
                report.warning(
                    key,
                    format!("is a copy of the password hashes in {origin}; change passwords in the copy"),
                );
            } else {
                report.translated(key, format!("generated from {origin}"));
            }
        }
        for (_, note) in OPTION_NOTES.iter().filter(|(option, _)| self.config.has_option(option)) {
            report.note(*note);
        }
        if !self.generated.is_empty() {
            guard::add_policies(self.config, self.objects);
            report.note(format!(
                "Later edits of Traefik's objects are not translated: edit the generated Ingresses. The admission \
                 policy {} denies edits of their access rules, also by Helm. Deleting an original, or its CRD, \
                 deletes its generated Ingresses. Ignore the warnings about 503 on an original Ingress.",
                guard::ACCESS_POLICY
            ));
        }
        self.objects.append(&mut self.generated);
    }

    fn refuse(&mut self, key: &ObjectKey, why: &str) {
        let routes = self.config.context.source.get(key).map_or_default(|object| list(object, "/spec/routes"));
        let is_internal = |route: &Value| INTERNAL_SERVICES.contains(&text(route, "/services/0/name"));
        if !routes.is_empty() && routes.iter().all(is_internal) {
            self.warn(key, "is not served: it publishes only Traefik's own dashboard, health check or metrics");
        } else {
            self.faults.insert((key.clone(), why.to_owned()));
        }
    }

    fn warn(&mut self, key: &ObjectKey, message: &str) {
        self.warnings.insert((key.clone(), message.to_owned()));
    }
}

/// The annotation that keeps the clients working that Traefik serves over HTTP, once the host has a valid certificate.
fn plain_http_annotation(part: &RoutePart<'_>) -> Option<(String, &'static str)> {
    match part.route.schemes {
        _ if part.requires_https => None,
        RouteSchemes::Http => Some((format!("{NGINX_PREFIX}ssl-redirect"), "false")),
        _ => Some((ALLOW_HTTP_WRITES.to_owned(), "true")),
    }
}

/// Gives Traefik's classes to the built-in proxy, so that charts and cert-manager can keep naming them.
fn take_over_classes(config: &TraefikConfig<'_>, objects: &mut ClusterObjects, report: &mut ImportReport) {
    for name in &config.classes {
        let key = object_key(CLASSES, "", name);
        let is_served =
            config.context.target.get(&key).is_some_and(|class| text(class, "/spec/controller") == CONTROLLER);
        if is_served || config.context.options.skip.contains(&key) {
            objects.remove(&key);
            continue;
        }
        let mut class = keep::ingress_class(name, CONTROLLER);
        if let Some(uid) = config.context.source.get(&key).and_then(|class| class.pointer("/metadata/uid")) {
            set_at(&mut class, &["metadata", "uid"], uid.clone());
        }
        report.translated(&key, "the built-in proxy serves this class");
        objects.insert(key, class);
    }
}

/// Traefik lets all namespaces use a host. The proxy would drop the routes of all but one, including protected routes.
fn share_hosts(config: &TraefikConfig<'_>, hosts: &RoutesByHost<'_>, objects: &mut ClusterObjects) {
    let mut users: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (host, routes) in hosts.iter().filter(|(host, _)| !host.is_empty()) {
        users.insert(*host, routes.iter().map(|route| &*route.key.namespace).collect());
    }
    for (key, ingress) in of_resource_mut(objects, INGRESSES) {
        let mut others: BTreeSet<&str> = BTreeSet::new();
        for host in named_hosts(ingress) {
            others.extend(users.get(host).into_iter().flatten().copied().filter(|user| **user != *key.namespace));
        }
        if !others.is_empty() && (origin(ingress).is_some() || routes::is_served(config, ingress)) {
            annotate(ingress, SHARE_HOST, &others.into_iter().collect::<Vec<_>>().join(","));
        }
    }
}

fn named_hosts(ingress: &Value) -> Vec<&str> {
    let of_rules = list(ingress, "/spec/rules").iter().map(|rule| text(rule, "/host"));
    of_rules.chain(list(ingress, "/spec/tls").iter().flat_map(|tls| strings(tls, "/hosts"))).collect()
}

/// The original of a generated object.
fn origin(object: &Value) -> Option<&str> {
    at(object, "/metadata/annotations").get(TRANSLATED_FROM)?.as_str()
}

#[cfg(test)]
mod tests;

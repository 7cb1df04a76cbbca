//! Builds the Ingresses and Secrets for one part of a route.

use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use shoal_kube::json::{at, text};
use shoal_model::ObjectKey;
use shoal_plan::net::ingress::CLASS;
use shoal_plan::net::ingress::finding::FindingOutcome;
use shoal_plan::net::ingress::offline::check_manifests;
use shoal_plan::write::set_at;

use super::backend::NginxOptions;
use super::config::{ANNOTATION_PREFIX, INGRESSES, TraefikConfig, annotation, non_empty};
use super::layout::RoutePart;
use super::routes::RouteSchemes;
use super::rule::is_single_host;
use crate::objects::{key_text, object_key};

/// The annotation of a generated object that names its original.
pub(super) const TRANSLATED_FROM: &str = "shoal.dev/translated-from";
/// The annotation of an original Ingress whose routes generated Ingresses serve.
pub(super) const REPLACED: &str = "shoal.dev/translated";
pub(super) const NGINX_PREFIX: &str = "nginx.ingress.kubernetes.io/";
/// The part of the original's name that a generated name keeps, so that it fits into a label.
const MAX_STEM: usize = 44;

/// The objects that serve `part`, or the reason why the proxy cannot.
pub(super) fn serving_objects(
    config: &TraefikConfig<'_>,
    host: &str,
    part: &RoutePart<'_>,
) -> Result<Vec<(ObjectKey, Value)>, String> {
    let route = part.route;
    let namespace = &*route.key.namespace;
    let effect = part.effect.clone()?;
    if part.path.starts_with("/.well-known/acme-challenge") && effect.passwords.is_some() {
        return Err("the proxy does not authenticate ACME challenges".to_owned());
    }
    let backends = if effect.is_redirect { route.backends.clone().ok() } else { Some(route.backends.clone()?) };
    let mut objects = Vec::new();
    let mut options = effect.options;
    options.extend(part.requires_https.then(|| ("force-ssl-redirect", "true".to_owned())));
    if let Some((mut key, users)) = effect.passwords {
        let is_usable = config.context.source.get(&key).is_some_and(|secret| text(secret, "/data/auth") == users);
        if !is_usable || *key.namespace != *namespace {
            let secret = json!({ "apiVersion": "v1", "kind": "Secret", "type": "Opaque", "data": { "auth": users } });
            let copy = named("secrets", namespace, &key, "", secret);
            key.clone_from(&copy.0);
            objects.push(copy);
        }
        options.extend([("auth-type", "basic".to_owned()), ("auth-secret", key.name.to_string())]);
    }
    options.extend(backends.iter().flat_map(|backends| backends.options.clone()));
    let mut main = ingress(host, part, backends.as_ref().map(|backends| &backends.main), &options);
    if let Some(tls) = tls_entry(config, host, part) {
        set_at(&mut main, &["spec", "tls"], json!([tls]));
    }
    let mut ingresses = vec![main];
    if let Some((backend, weight, total)) = backends.and_then(|backends| backends.canary) {
        let options = [
            ("canary", "true".to_owned()),
            ("canary-weight", weight.to_string()),
            ("canary-weight-total", total.to_string()),
        ];
        ingresses.push(ingress(host, part, Some(&backend), &options.into()));
    }
    let owner = json!([{
        "apiVersion": at(route.object, "/apiVersion"),
        "kind": at(route.object, "/kind"),
        "name": &*route.key.name,
        "uid": at(route.object, "/metadata/uid"),
    }]);
    let mut manifests = Vec::new();
    for ingress in ingresses {
        let (key, mut ingress) = named(INGRESSES, namespace, route.key, &ingress.to_string(), ingress);
        manifests.push(ingress.clone());
        set_at(&mut ingress, &["metadata", "ownerReferences"], owner.clone());
        objects.push((key, ingress));
    }
    let mut findings = check_manifests(&manifests, namespace).into_iter().flat_map(|report| report.findings);
    findings
        .find(|finding| finding.outcome == FindingOutcome::Refused)
        .map_or(Ok(objects), |finding| Err(finding.text()))
}

/// An Ingress in `namespace` that answers 503 for `part`.
pub(super) fn closing_ingress(namespace: &str, host: &str, part: &RoutePart<'_>) -> (ObjectKey, Value) {
    let mut closed = ingress(host, part, None, &NginxOptions::new());
    annotate(&mut closed, &format!("{ANNOTATION_PREFIX}router.middlewares"), "not-translated");
    named(INGRESSES, namespace, part.route.key, &closed.to_string(), closed)
}

pub(super) fn annotate(object: &mut Value, name: &str, value: &str) {
    set_at(object, &["metadata", "annotations", name], value);
}

/// Whether Traefik orders the certificate of a route by ACME.
pub(super) fn uses_resolver(config: &TraefikConfig<'_>, object: &Value) -> bool {
    !text(object, "/spec/tls/certResolver").is_empty()
        || !annotation(object, "router.tls.certresolver").is_empty()
        || config.has_option("tls.certresolver")
}

fn ingress(host: &str, part: &RoutePart<'_>, backend: Option<&Value>, options: &NginxOptions) -> Value {
    let unused = json!({ "service": { "name": "no-backend", "port": { "number": 80 } } });
    let path_type = if part.set.is_exact() { "Exact" } else { "ImplementationSpecific" };
    let path = json!({ "path": part.path, "pathType": path_type, "backend": backend.unwrap_or(&unused) });
    let mut rule = json!({ "http": { "paths": [path] } });
    if !host.is_empty() {
        set_at(&mut rule, &["host"], host);
    }
    let spec = json!({ "ingressClassName": CLASS, "rules": [rule] });
    let mut ingress = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "spec": spec });
    if !part.set.is_exact() {
        annotate(&mut ingress, &format!("{NGINX_PREFIX}use-regex"), "true");
    }
    for (name, value) in options {
        annotate(&mut ingress, &format!("{NGINX_PREFIX}{name}"), value);
    }
    ingress
}

/// The `tls` entries of an original Ingress stay in effect, and need no copy.
fn tls_entry(config: &TraefikConfig<'_>, host: &str, part: &RoutePart<'_>) -> Option<Value> {
    let route = part.route;
    if route.term.host != host || route.schemes == RouteSchemes::Http || at(route.object, "/spec/tls").is_array() {
        return None;
    }
    match non_empty(text(route.object, "/spec/tls/secretName")) {
        Some(secret) if host.is_empty() => Some(json!({ "secretName": secret })),
        Some(secret) => Some(json!({ "hosts": [host], "secretName": secret })),
        None => (is_single_host(host) && uses_resolver(config, route.object)).then(|| json!({ "hosts": [host] })),
    }
}

/// Names a generated object after its original and a hash of `variant`.
fn named(
    resource: &str,
    namespace: &str,
    original: &ObjectKey,
    variant: &str,
    mut object: Value,
) -> (ObjectKey, Value) {
    let origin = key_text(original);
    let hash = digest(&SHA256, format!("{origin} {variant}").as_bytes());
    let hash: String = hash.as_ref().iter().take(5).map(|byte| format!("{byte:02x}")).collect();
    let stem = original.name.get(..MAX_STEM).unwrap_or(&original.name).trim_end_matches(['.', '-']);
    let name = format!("{stem}-traefik-{hash}");
    set_at(&mut object, &["metadata", "name"], name.as_str());
    set_at(&mut object, &["metadata", "namespace"], namespace);
    annotate(&mut object, TRANSLATED_FROM, &origin);
    (object_key(resource, namespace, &name), object)
}

//! Prepares an import in which Traefik keeps serving its routes.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_kube::json::{at, text};
use shoal_model::ObjectKey;
use shoal_plan::net::ingress::DEFAULT_CLASS;
use shoal_plan::write::set_at;

use super::config::{CLASSES, INGRESSES, TRAEFIK_CONTROLLER, TraefikConfig, is_set, traefik_classes};
use super::layout::RoutesByHost;
use super::routes::{class_name, is_served};
use crate::objects::{ClusterObjects, key_text, object_key, of_resource, of_resource_mut};
use crate::report::ImportReport;

/// Whether Traefik runs on the target: by request, as an ordinary imported workload, or since an earlier import.
pub(super) fn is_kept(config: &TraefikConfig<'_>, objects: &ClusterObjects) -> bool {
    config.context.options.keep_traefik
        || traefik_classes(config.context.target).next().is_some()
        || !config.workloads.is_empty() && config.workloads.iter().all(|key| config.is_imported(objects, key))
}

pub(super) fn prepare(
    config: &TraefikConfig<'_>,
    hosts: &RoutesByHost<'_>,
    objects: &mut ClusterObjects,
    report: &mut ImportReport,
) {
    let target = config.context.target;
    let class = traefik_classes(config.context.source).next().unwrap_or("traefik");
    for (key, ingress) in of_resource_mut(objects, INGRESSES) {
        if class_name(ingress).is_none() && is_served(config, ingress) {
            set_at(ingress, &["spec", "ingressClassName"], class);
            report.translated(key, format!("gets the class {class}, so that the built-in proxy does not serve it"));
        }
    }
    let key = object_key(CLASSES, "", class);
    if traefik_classes(target).all(|name| name != class) {
        let object =
            config.context.source.get(&key).cloned().unwrap_or_else(|| ingress_class(class, TRAEFIK_CONTROLLER));
        objects.entry(key.clone()).or_insert(object);
    }
    for workload in config.workloads.iter().filter(|key| !config.is_imported(objects, key)) {
        report.warning(workload, "is not imported; its routes are served only if Traefik runs on Shoal");
    }
    if of_resource(target, INGRESSES).any(|(_, ingress)| class_name(ingress).is_none_or(|name| name == "shoal")) {
        let message = "Traefik and the built-in proxy compete for ports 80 and 443; give Traefik's Service a pool \
                       address, or change ingress.http_port and ingress.https_port";
        report.warning(&key, message);
    }
    if config.has_option("certificatesresolvers.") {
        report.warning(&key, "Traefik orders all certificates again unless its acme.json is on an imported volume");
    }
    report.note(format!(
        "Traefik keeps serving its routes. To give it new Ingresses without a class too, run: \
         kubectl annotate ingressclass shoal {DEFAULT_CLASS}=false --overwrite"
    ));
    report_missing_protection(config, hosts, objects, report);
}

pub(super) fn ingress_class(name: &str, controller: &str) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IngressClass",
        "metadata": { "name": name },
        "spec": { "controller": controller },
    })
}

/// Traefik drops a route whose object or middleware is missing, and passes its requests to the next route.
fn report_missing_protection(
    config: &TraefikConfig<'_>,
    hosts: &RoutesByHost<'_>,
    objects: &ClusterObjects,
    report: &mut ImportReport,
) {
    let is_missing = |key: &ObjectKey| config.context.source.contains_key(key) && !config.is_imported(objects, key);
    let default_options = config
        .all("tlsoptions")
        .into_iter()
        .find(|(key, options)| &*key.name == "default" && is_set(at(options, "/spec/clientAuth")) && is_missing(key));
    let mut exposed = BTreeMap::new();
    for routes in hosts.values() {
        for (index, route) in routes.iter().enumerate().filter(|(_, route)| route.is_guarded()) {
            let mut needed = vec![route.key.clone()];
            needed.extend(default_options.map(|(key, _)| key.clone()));
            for (key, spec) in route.middlewares.iter().flatten() {
                needed.extend([(*key).clone(), object_key("secrets", &key.namespace, text(spec, "/basicAuth/secret"))]);
            }
            let Some(missing) = needed.iter().find(|key| is_missing(key)) else { continue };
            for lower in routes.iter().skip(index) {
                if objects.contains_key(lower.key) && lower.term.path.overlaps(&route.term.path) {
                    exposed.insert(lower.key, key_text(missing));
                }
            }
        }
    }
    for (key, missing) in exposed {
        let message = format!("shares paths that {missing} protects; import that too, or add --skip {}", key_text(key));
        report.decision(key, message);
    }
}

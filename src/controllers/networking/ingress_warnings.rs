//! Events for Ingresses that are valid but cannot be served as written. The controller in `service_warnings` writes them.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::networking::v1::{Ingress, IngressSpec};

use shoal_kube::ingress_annotations::{self, AnnotationOutcome};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::net::ingress::dashboard::{self, DashboardHost};
use shoal_plan::net::ingress::{self, backend};
use shoal_plan::net::services::Services;
use shoal_plan::{Command, Plan, Snapshot, write};

/// Events expire after an hour, so the events of a lasting problem are repeated.
const REPEAT_EVERY: Duration = Duration::from_mins(30);
/// Maximum number of events of one reason for one Ingress.
const MAX_EVENTS: usize = 8;

/// The Ingresses whose events may depend on `object`.
pub(super) fn marks(object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
    if object.key.is(id::INGRESSES) && !dashboard::is_annotated(object) {
        // The Ingress may use a host that is requested for the dashboard.
        let in_default = snapshot.list(id::INGRESSES, Some(dashboard::NAMESPACE));
        let dashboards = in_default.filter(|ingress| dashboard::is_annotated(ingress));
        dashboards.map(|ingress| ingress.key.clone()).chain([object.key.clone()]).collect()
    } else if object.key.is(id::INGRESSES) || object.key.is(id::INGRESS_CLASSES) {
        snapshot.list(id::INGRESSES, None).map(|ingress| ingress.key.clone()).collect()
    } else if object.key.is(id::SERVICES) {
        let in_namespace = snapshot.list(id::INGRESSES, Some(&object.key.namespace));
        in_namespace
            .filter(|ingress| uses_service(ingress, &object.key.name))
            .map(|ingress| ingress.key.clone())
            .collect()
    } else {
        Vec::new()
    }
}

/// The events of one Ingress.
pub(super) fn plan(key: &ObjectKey, snapshot: &Snapshot) -> Result<Plan, DecodeError> {
    let Some(object) = snapshot.get(key) else { return Ok(Plan::default()) };
    let view = object.view::<Ingress>()?;
    let Some(spec) = &view.spec else { return Ok(Plan::default()) };
    let commands: Vec<Command> = if ingress::is_ours(object, snapshot) {
        let missing = missing_backends(object, spec, &snapshot.projection::<Services>());
        let conflicts = dashboard_conflicts(object, spec, snapshot);
        [blocking_annotations(object), missing, invalid_dashboard_rules(object, spec), conflicts].concat()
    } else {
        missing_class(object, spec, snapshot).into_iter().collect()
    };
    let again_after = (!commands.is_empty()).then_some(REPEAT_EVERY);
    Ok(Plan { commands, again_after })
}

fn blocking_annotations(object: &Object) -> Vec<Command> {
    let keys = ingress_annotations::blocking(object.meta.annotations.as_ref()).take(MAX_EVENTS);
    let messages = keys.filter_map(|key| AnnotationOutcome::Blocking.warning(key));
    messages.map(|message| write::event(object, true, "UnsupportedAccessControl", message)).collect()
}

fn missing_backends(object: &Object, spec: &IngressSpec, services: &Services) -> Vec<Command> {
    let errors: BTreeSet<_> =
        backend::all(spec).filter_map(|one| backend::resolve(one, &object.key.namespace, services).err()).collect();
    let messages = errors.into_iter().take(MAX_EVENTS).map(|error| format!("{error}; routes to it answer 503"));
    messages.map(|message| write::event(object, true, "BackendUnavailable", message)).collect()
}

fn invalid_dashboard_rules(object: &Object, spec: &IngressSpec) -> Vec<Command> {
    let namespace = &object.key.namespace;
    let names_api = backend::all(spec).any(|one| dashboard::is_backend(one, namespace));
    let message = if names_api && !dashboard::is_annotated(object) {
        format!(
            "routes to the Service kubernetes answer 503; to publish the dashboard, an administrator must set the \
             annotation {} to \"true\"",
            dashboard::ANNOTATION
        )
    } else if dashboard::lacks_exact_host(spec, namespace) {
        "the dashboard needs a rule with a host without a wildcard; other routes to it answer 503".to_owned()
    } else {
        return Vec::new();
    };
    vec![write::event(object, true, "BackendUnavailable", message)]
}

fn dashboard_conflicts(object: &Object, spec: &IngressSpec, snapshot: &Snapshot) -> Vec<Command> {
    let has_other_backend = |host: &str| {
        let rules = spec.rules.iter().flatten().filter(|rule| rule.host.as_deref() == Some(host));
        let mut paths = rules.filter_map(|rule| rule.http.as_ref()).flat_map(|http| &http.paths);
        paths.any(|path| !dashboard::is_backend(&path.backend, &object.key.namespace))
    };
    let hosts: BTreeSet<&str> = spec.rules.iter().flatten().filter_map(|rule| rule.host.as_deref()).collect();
    let events = hosts.into_iter().filter_map(|host| match ingress::dashboard_host(snapshot, host)? {
        DashboardHost::Reserved if has_other_backend(host) => {
            let message = format!("host {host} serves only the dashboard; routes to other Services on it are ignored");
            Some(write::event(object, true, "HostReserved", message))
        }
        DashboardHost::UsedBy(older) if dashboard::requests_host(object, host) => {
            let message = format!(
                "the older Ingress {}/{} uses host {host}, so the dashboard is not published; choose another host",
                older.namespace, older.name
            );
            Some(write::event(object, true, "HostInUse", message))
        }
        _ => None,
    });
    events.take(MAX_EVENTS).collect()
}

fn missing_class(object: &Object, spec: &IngressSpec, snapshot: &Snapshot) -> Option<Command> {
    let name = spec.ingress_class_name.as_deref().filter(|name| *name != ingress::CLASS)?;
    snapshot.get(&ObjectKey::new(id::INGRESS_CLASSES, "", name)).is_none().then(|| {
        let message = format!(
            "IngressClass {name:?} not found; install its controller, or set spec.ingressClassName to {:?} to use the \
             built-in proxy",
            ingress::CLASS
        );
        write::event(object, true, "IngressClassNotFound", message)
    })
}

fn uses_service(ingress: &Object, service: &str) -> bool {
    ingress.view::<Ingress>().is_ok_and(|ingress| {
        let backends = ingress.spec.iter().flat_map(backend::all);
        backends.filter_map(|one| one.service.as_ref()).any(|one| one.name == service)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::networking::ingress_class::OwnIngressClass;
    use crate::networking::service_warnings::ServiceWarnings;
    use crate::tests::TestCluster;

    fn check(class: &str, annotations: Value, backend: Value, expect: Option<(&str, &str)>) {
        let mut cluster = TestCluster::new();
        cluster.settle(&[&OwnIngressClass]);
        let ports = json!([{ "name": "web", "port": 80 }, { "name": "dns", "port": 53, "protocol": "UDP" }]);
        let alias = json!({ "type": "ExternalName", "externalName": "example.com" });
        for (name, spec) in [("web", json!({ "ports": ports })), ("alias", alias)] {
            let metadata = json!({ "name": name, "namespace": "shop" });
            cluster.put(json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec }));
        }
        cluster.put(json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
            "metadata": { "name": "nginx" }, "spec": { "controller": "k8s.io/ingress-nginx" },
        }));
        cluster.put(json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": { "name": "site", "namespace": "shop", "annotations": annotations },
            "spec": { "ingressClassName": class, "defaultBackend": backend },
        }));
        cluster.settle(&[&ServiceWarnings]);
        match (cluster.events.first(), expect) {
            (None, None) => {}
            (Some(event), Some((reason, text))) => {
                assert!(event.starts_with(reason) && event.contains(text), "{event}");
            }
            other => panic!("{other:?}"),
        }
    }

    fn service(name: &str, port: Value) -> Value {
        json!({ "service": { "name": name, "port": port } })
    }

    #[test]
    fn a_blocking_annotation_is_reported_only_for_the_built_in_proxy() {
        let web = || service("web", json!({ "number": 80 }));
        let auth = || json!({ "nginx.ingress.kubernetes.io/auth-type": "basic" });
        check("shoal", json!({ "nginx.ingress.kubernetes.io/rewrite-target": "/" }), web(), None);
        check("shoal", auth(), web(), Some(("UnsupportedAccessControl", "auth-type")));
        check("nginx", auth(), web(), None);
        check("traefik", auth(), web(), Some(("IngressClassNotFound", "traefik")));
    }

    #[test]
    fn dashboard_rules_report_displaced_routes_and_missing_hosts() {
        // The Ingresses have the same age, so the one in `app` counts as older than the dashboard's.
        for (other, host, annotation, expected) in [
            ("shop", "a.test", "true", Some("HostReserved")),
            ("app", "a.test", "true", Some("HostInUse")),
            ("shop", "a.test", "false", Some("BackendUnavailable")),
            ("shop", "*.test", "true", Some("BackendUnavailable")),
            ("shop", "b", "true", None),
        ] {
            let mut cluster = TestCluster::new();
            cluster.settle(&[&OwnIngressClass]);
            for (namespace, name, host, annotation) in
                [(other, "web", "a.test", "false"), ("default", "kubernetes", host, annotation)]
            {
                let metadata = json!({
                    "name": name, "namespace": namespace, "creationTimestamp": "2026-01-01T00:00:00Z",
                    "annotations": { "shoal.dev/dashboard": annotation },
                });
                let spec = json!({ "ports": [{ "port": 443 }] });
                cluster.put(json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec }));
                let backend = service(name, json!({ "number": 443 }));
                let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);
                cluster.put(json!({
                    "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata,
                    "spec": { "ingressClassName": "shoal", "rules": [{ "host": host, "http": { "paths": paths } }] },
                }));
            }
            cluster.settle(&[&ServiceWarnings]);
            let is_expected = |event: &String| expected.is_some_and(|reason| event.starts_with(reason));
            assert!(cluster.events.iter().all(is_expected), "{host}: {:?}", cluster.events);
            assert_eq!(cluster.events.is_empty(), expected.is_none(), "{host}");
        }
    }

    #[test]
    fn each_kind_of_missing_backend_is_reported() {
        for (backend, text) in [
            (service("gone", json!({ "name": "web" })), "Service \"gone\" not found"),
            (service("web", json!({ "number": 81 })), "no TCP port 81"),
            (service("web", json!({ "number": 53 })), "no TCP port 53"),
            (service("web", json!({ "name": "http" })), "no TCP port \"http\""),
            (service("alias", json!({ "number": 80 })), "ExternalName"),
            (json!({ "resource": { "kind": "Bucket", "name": "b" } }), "resource backends"),
        ] {
            check("shoal", json!({}), backend, Some(("BackendUnavailable", text)));
        }
    }
}

//! Recognizes the Ingress rules that publish the dashboard: those whose backend is the Service `default/kubernetes`, in
//! an Ingress with [`ANNOTATION`].
//!
//! Such a rule reserves its whole host. Any other content on the host would share the dashboard's origin, and could
//! act as the logged-in user.

use k8s_openapi::api::networking::v1::{Ingress, IngressBackend, IngressRule, IngressSpec};

use crate::select;
use shoal_kube::object::Object;
use shoal_model::ObjectKey;

/// With the value `true`, lets an Ingress publish the dashboard. Admission accepts it only from an administrator.
pub const ANNOTATION: &str = "shoal.dev/dashboard";
/// The namespace of the API's Service, and so of every Ingress that publishes the dashboard.
pub const NAMESPACE: &str = "default";
/// The name of the API's Service.
pub const SERVICE: &str = "kubernetes";

/// The outcome of a request to publish the dashboard on a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DashboardHost {
    /// The host serves only the dashboard.
    Reserved,
    /// This older Ingress has a rule for the host, so the dashboard is not published there.
    UsedBy(ObjectKey),
}

/// Whether an Ingress has the annotation that lets it publish the dashboard.
pub fn is_annotated(ingress: &Object) -> bool {
    select::annotation(ingress, ANNOTATION) == Some("true")
}

/// Whether an Ingress requests `host` for the dashboard.
pub fn requests_host(ingress: &Object, host: &str) -> bool {
    is_annotated(ingress)
        && ingress.view::<Ingress>().is_ok_and(|view| {
            let mut hosts = view.spec.iter().flat_map(|spec| requested_hosts(spec, &ingress.key.namespace));
            hosts.any(|(requested, _)| requested.eq_ignore_ascii_case(host))
        })
}

/// Whether an Ingress has any rule for exactly `host`.
pub fn uses_host(ingress: &Object, host: &str) -> bool {
    ingress.view::<Ingress>().is_ok_and(|view| {
        let rules = view.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        rules.filter_map(exact_host).any(|used| used.eq_ignore_ascii_case(host))
    })
}

/// Whether a backend of an Ingress in `namespace` is the API's Service.
pub fn is_backend(backend: &IngressBackend, namespace: &str) -> bool {
    namespace == NAMESPACE && backend.service.as_ref().is_some_and(|service| service.name == SERVICE)
}

/// Returns the exact hosts whose rules name the API's Service, each with that backend.
pub fn requested_hosts<'a>(spec: &'a IngressSpec, namespace: &str) -> Vec<(&'a str, &'a IngressBackend)> {
    let rules = spec.rules.iter().flatten();
    rules.filter_map(|rule| Some((exact_host(rule)?, backend_of(rule, namespace)?))).collect()
}

fn backend_of<'a>(rule: &'a IngressRule, namespace: &str) -> Option<&'a IngressBackend> {
    rule.http.as_ref()?.paths.iter().map(|path| &path.backend).find(|backend| is_backend(backend, namespace))
}

fn exact_host(rule: &IngressRule) -> Option<&str> {
    rule.host.as_deref().filter(|host| !host.is_empty() && !host.starts_with('*'))
}

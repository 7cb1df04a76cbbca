//! Recognizes the Ingress rules that publish the dashboard: those whose backend is the Service `default/kubernetes`.
//!
//! Such a rule reserves its whole host. Any other content on the host would share the dashboard's origin, and could
//! act as the logged-in user.

use k8s_openapi::api::networking::v1::{IngressBackend, IngressRule, IngressSpec};

/// The namespace of the API's Service, and so of every Ingress that publishes the dashboard.
pub const NAMESPACE: &str = "default";
/// The name of the API's Service.
pub const SERVICE: &str = "kubernetes";

/// Whether a backend of an Ingress in `namespace` is the API's Service.
pub fn is_backend(backend: &IngressBackend, namespace: &str) -> bool {
    namespace == NAMESPACE && backend.service.as_ref().is_some_and(|service| service.name == SERVICE)
}

/// Returns the hosts that an Ingress reserves for the dashboard, each with its backend.
pub fn reserved_hosts<'a>(spec: &'a IngressSpec, namespace: &str) -> Vec<(&'a str, &'a IngressBackend)> {
    let rules = spec.rules.iter().flatten();
    rules.filter_map(|rule| Some((exact_host(rule)?, backend_of(rule, namespace)?))).collect()
}

/// Whether the Ingress names the API's Service without an exact host. Such a route is unavailable.
pub fn lacks_exact_host(spec: &IngressSpec, namespace: &str) -> bool {
    spec.default_backend.as_ref().is_some_and(|backend| is_backend(backend, namespace))
        || spec.rules.iter().flatten().any(|rule| exact_host(rule).is_none() && backend_of(rule, namespace).is_some())
}

fn backend_of<'a>(rule: &'a IngressRule, namespace: &str) -> Option<&'a IngressBackend> {
    rule.http.as_ref()?.paths.iter().map(|path| &path.backend).find(|backend| is_backend(backend, namespace))
}

fn exact_host(rule: &IngressRule) -> Option<&str> {
    rule.host.as_deref().filter(|host| !host.is_empty() && !host.starts_with('*'))
}

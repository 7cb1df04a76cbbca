//! Only cluster administrators may publish the dashboard through an Ingress, or take over its host.
//!
//! Publishing exposes the API. The oldest Ingress of a host decides whether it serves the dashboard, so an older Ingress
//! that gained the host by an update would receive the browsers' session cookies.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

use super::cluster_settings::is_cluster_admin;
use super::plugin::Admission;
use super::request::{AdmissionRequest, Operation};
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::CollectTree as _;
use shoal_plan::net::ingress::dashboard::{ANNOTATION, DashboardHost, NAMESPACE};
use shoal_plan::net::ingress::{CLASS_ANNOTATION, dashboard_host};
use shoal_view::ObjectCache;

/// The admission plugin.
pub struct ProtectDashboardIngress {
    /// The roles, bindings and Ingresses.
    pub objects: Arc<ObjectCache>,
}

#[async_trait]
impl Admission for ProtectDashboardIngress {
    fn name(&self) -> &'static str {
        "ProtectDashboardIngress"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        // This includes the status subresource, whose updates carry annotations too.
        request.resource.id == id::INGRESSES && matches!(request.operation, Operation::Create | Operation::Update)
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        if is_annotated(object) && request.namespace != NAMESPACE {
            let warning =
                format!("metadata.annotations[{ANNOTATION}]: has no effect outside the namespace {NAMESPACE}");
            request.warnings.add(warning);
        }
        let snapshot = self.objects.snapshot();
        let is_reserved = |host: &str| dashboard_host(&snapshot, host) == Some(DashboardHost::Reserved);
        let Some(reason) = restriction(request.old, object, is_reserved) else { return Ok(()) };
        if request.identity.is_controller() || is_cluster_admin(&self.objects, request.identity) {
            return Ok(());
        }
        Err(request.forbidden(object, &reason))
    }
}

/// Returns the reason why a write needs an administrator, or `None` if it does not.
fn restriction(old: Option<&Value>, new: &Value, is_reserved: impl Fn(&str) -> bool) -> Option<String> {
    // Annotations select the class, and can block the routes.
    let is_unchanged = |old: &Value| ["/spec", "/metadata/annotations"].iter().all(|part| is_same(old, new, part));
    if is_annotated(new) && !old.is_some_and(is_unchanged) {
        return Some(format!("only cluster administrators may write an Ingress with the annotation {ANNOTATION}"));
    }
    // A new Ingress is not older than the dashboard's, so its routes for the host are ignored.
    let old = old?;
    let has_same_class = is_same(old, new, "/spec/ingressClassName")
        && annotation(old, CLASS_ANNOTATION) == annotation(new, CLASS_ANNOTATION);
    let known = if has_same_class { hosts(old) } else { BTreeSet::new() };
    let host = hosts(new).into_iter().find(|host| !known.contains(host) && is_reserved(host))?;
    Some(format!("host {host} is reserved for the dashboard; choose another host"))
}

fn hosts(ingress: &Value) -> BTreeSet<&str> {
    list(ingress, "/spec/rules").iter().map(|rule| text(rule, "/host")).collect_tree()
}

fn is_annotated(ingress: &Value) -> bool {
    annotation(ingress, ANNOTATION) == Some("true")
}

fn annotation<'a>(ingress: &'a Value, key: &str) -> Option<&'a str> {
    at(ingress, "/metadata/annotations").get(key)?.as_str()
}

fn is_same(old: &Value, new: &Value, pointer: &str) -> bool {
    at(old, pointer) == at(new, pointer)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn ingress(class: &str, host: &str, dashboard: &str) -> Value {
        let spec = json!({ "ingressClassName": class, "rules": [{ "host": host }] });
        json!({ "metadata": { "annotations": { ANNOTATION: dashboard } }, "spec": spec })
    }

    #[test]
    fn dashboard_ingress_and_its_host_need_an_administrator() {
        let published = ingress("shoal", "ui.test", "true");
        let same_host = ingress("shoal", "ui.test", "false");
        let shop = ingress("shoal", "shop.test", "false");
        let foreign = ingress("nginx", "ui.test", "false");
        let moved = ingress("shoal", "shop.test", "true");
        let mut labeled = published.clone();
        labeled["metadata"]["labels"] = json!({ "team": "ops" });
        let mut blocked = published.clone();
        blocked["metadata"]["annotations"]["nginx.ingress.kubernetes.io/auth-type"] = "basic".into();
        for (case, old, new, is_restricted) in [
            ("publish", None, &published, true),
            ("annotate", Some(&same_host), &published, true),
            ("move", Some(&published), &moved, true),
            ("unblock", Some(&blocked), &published, true),
            ("label", Some(&published), &labeled, false),
            ("create on the host", None, &same_host, false),
            ("retain the host", Some(&same_host), &same_host, false),
            ("leave the host", Some(&same_host), &shop, false),
            ("gain the host", Some(&shop), &same_host, true),
            ("gain the class", Some(&foreign), &same_host, true),
        ] {
            assert_eq!(restriction(old, new, |host| host == "ui.test").is_some(), is_restricted, "{case}");
        }
    }
}

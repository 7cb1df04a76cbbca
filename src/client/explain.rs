//! Where the planners behind `why`, `plan` and `net` run. The client has none, so it asks the server.

use std::process::ExitCode;

use async_trait::async_trait;
use http::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::arguments::net::NetTableFlags;
use crate::client::resources::Resource;
use crate::client::{JSON, Session, request};
use crate::failure::Failure;
use shoal_document::pointer::{at, list, text};
use shoal_model::explain::{PlacementReport, PlanRequest, PodForecast, TraceRequest, WhyRequest};
use shoal_model::well_known::EXPLAIN_PREFIX;

/// The built-in API groups with a dot in their name whose objects can affect pods.
const FORECAST_GROUPS: [&str; 4] = ["node.k8s.io", "resource.k8s.io", "scheduling.k8s.io", "storage.k8s.io"];

/// The steps that the full binary computes itself, with the server's code.
#[async_trait(?Send)]
pub trait Planners {
    /// A diagnosis request names no API group, so a custom resource must not pass for a built-in one of the same kind.
    fn can_diagnose(&self, resource: &Resource) -> bool;

    /// Runs the scheduler for a pod in the session's namespace.
    async fn placement(&self, session: &Session, pod: &str) -> Result<PlacementReport, Failure>;

    /// Predicts the effect of the created and changed `objects` on pods.
    async fn forecast(&self, session: &Session, objects: Vec<Value>) -> Result<PodForecast, Failure>;

    /// Validates a custom resource. Returns the paths of unknown fields, or `None` if there is no validator.
    fn validate(&self, definition: &Value, version: &str, object: &Value) -> Result<Option<Vec<String>>, Failure>;

    /// Adds a report for each admission policy and each Namespace with Pod Security labels in `planned`.
    async fn preview_policies(
        &self,
        session: &Session,
        served: &[Resource],
        planned: &[Value],
        reports: &mut Vec<String>,
    ) -> Result<(), Failure>;

    /// Returns the lines of `shoal net trace`.
    async fn trace(&self, session: &Session, request: &TraceRequest) -> Result<Vec<String>, Failure>;

    /// Runs `shoal net table`.
    async fn print_service_table(&self, flags: &NetTableFlags) -> Result<ExitCode, Failure>;
}

/// Asks the server, and reports the steps for which the server has no route.
pub struct ServerPlanners;

#[async_trait(?Send)]
impl Planners for ServerPlanners {
    fn can_diagnose(&self, resource: &Resource) -> bool {
        !resource.group.contains('.') || resource.group.ends_with("networking.k8s.io")
    }

    async fn placement(&self, session: &Session, pod: &str) -> Result<PlacementReport, Failure> {
        explain_on_server(session, "why", &WhyRequest { namespace: session.namespace.clone(), pod: pod.to_owned() })
            .await
    }

    async fn forecast(&self, session: &Session, mut objects: Vec<Value>) -> Result<PodForecast, Failure> {
        objects.retain(can_be_forecast);
        if objects.is_empty() {
            return Ok(PodForecast { settled: true, ..PodForecast::default() });
        }
        explain_on_server(session, "plan", &PlanRequest { objects }).await
    }

    fn validate(&self, _: &Value, _: &str, _: &Value) -> Result<Option<Vec<String>>, Failure> {
        Ok(None)
    }

    async fn preview_policies(
        &self,
        _: &Session,
        _: &[Resource],
        planned: &[Value],
        reports: &mut Vec<String>,
    ) -> Result<(), Failure> {
        for object in planned.iter().filter(|object| is_policy(object)) {
            let (kind, name) = (text(object, "/kind"), text(object, "/metadata/name"));
            reports.push(format!("{kind} {name} was not checked against existing objects: that needs the full binary"));
        }
        Ok(())
    }

    async fn trace(&self, session: &Session, request: &TraceRequest) -> Result<Vec<String>, Failure> {
        let traced: Value = explain_on_server(session, "trace", request).await?;
        Ok(list(&traced, "/lines").iter().filter_map(Value::as_str).map(str::to_owned).collect())
    }

    async fn print_service_table(&self, _: &NetTableFlags) -> Result<ExitCode, Failure> {
        Err(Failure::needs_full_binary("net table"))
    }
}

/// Has the server answer `question` (`why`, `trace` or `plan`).
pub async fn explain_on_server<T: DeserializeOwned>(
    session: &Session,
    question: &str,
    body: &impl Serialize,
) -> Result<T, Failure> {
    let path = format!("{EXPLAIN_PREFIX}{question}");
    let body = serde_json::to_value(body)?;
    match session.client.request(request(Method::POST, &path, JSON, Some((JSON, &body)))?).await {
        Err(kube::Error::Api(status)) if status.code == 403 && status.details.is_none() => Err(Failure::new(
            "the server runs an older release, on which this command needs permission to list objects in all namespaces",
        )),
        Err(kube::Error::Api(status)) if status.message == shoal_model::well_known::NO_SUCH_PATH => {
            Err(Failure::new("the server runs an older release, on which this command needs the full binary"))
        }
        answer => answer.map_err(|error| session.explain(error)),
    }
}

/// The server rejects a forecast with a custom resource. The group of a custom resource always has a dot.
fn can_be_forecast(object: &Value) -> bool {
    let (group, _) = text(object, "/apiVersion").split_once('/').unwrap_or_default();
    !group.contains('.') || FORECAST_GROUPS.contains(&group)
}

fn is_policy(object: &Value) -> bool {
    let mut labels = at(object, "/metadata/labels").as_object().into_iter().flatten();
    match text(object, "/kind").trim_end_matches("Binding") {
        "Namespace" => labels.any(|(key, _)| key.starts_with("pod-security.kubernetes.io/")),
        kind => matches!(kind, "MutatingAdmissionPolicy" | "ValidatingAdmissionPolicy"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn client_plan_sends_no_custom_resource_to_the_server() {
        let versions = ["v1", "apps/v1", "scheduling.k8s.io/v1", "snapshot.storage.k8s.io/v1", "example.com/v1"];
        let sent = versions.map(|version| can_be_forecast(&json!({ "apiVersion": version })));
        assert_eq!(sent, [true, true, true, false, false]);
    }

    #[test]
    fn client_plan_recognizes_the_policies_that_it_cannot_check() {
        let labels = json!({ "pod-security.kubernetes.io/enforce": "restricted" });
        assert!(is_policy(&json!({ "kind": "Namespace", "metadata": { "labels": labels } })));
        let kinds = ["ValidatingAdmissionPolicyBinding", "MutatingAdmissionPolicy", "Namespace", "RoleBinding"];
        assert_eq!(kinds.map(|kind| is_policy(&json!({ "kind": kind }))), [true, true, false, false]);
    }
}

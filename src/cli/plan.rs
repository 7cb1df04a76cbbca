//! Runs the planners of `why`, `plan` and `net` in this process. For a user who cannot list the whole cluster, the
//! server runs them.

mod policies;

use std::process::ExitCode;

use async_trait::async_trait;
use serde_json::Value;

use crate::arguments::net::NetTableFlags;
use crate::client::resources::Resource;
use crate::client::{Session, snapshot};
use crate::failure::Failure;
use crate::net;
use shoal_client::explain::{Planners, ServerPlanners, explain_on_server};
use shoal_client::why::FORMS;
use shoal_controllers::preview::{self, Preview};
use shoal_controllers::scheduler::{SOURCES, explain};
use shoal_kube::catalog::Catalog;
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_kube::structural::{RUNTIME_BUDGET, RuleWrite, Schema};
use shoal_model::ObjectKey;
use shoal_model::explain::{PlacementReport, PlanRequest, PodForecast, TraceRequest};
use shoal_world::clock::{Clock as _, SystemClock};
use shoal_world::entropy::{Entropy as _, SystemEntropy};

pub struct LocalPlanners;

#[async_trait(?Send)]
impl Planners for LocalPlanners {
    fn can_diagnose(&self, resource: &Resource) -> bool {
        shoal_diagnosis::resource_of(&resource.kind).is_some_and(|known| known.group == resource.group)
    }

    async fn placement(&self, session: &Session, name: &str) -> Result<PlacementReport, Failure> {
        let Ok(snapshot) = snapshot::read_if_allowed(session, SOURCES.iter().copied()).await? else {
            return ServerPlanners.placement(session, name).await;
        };
        let missing =
            || Failure::new(format!("there is no pod {name:?} in namespace {:?}; {FORMS}", session.namespace));
        let pod = snapshot.get(&ObjectKey::new(id::PODS, &session.namespace, name)).ok_or_else(missing)?;
        explain::report(pod, &snapshot).map_err(|error| Failure::new(error.to_string()))
    }

    async fn forecast(&self, session: &Session, objects: Vec<Value>) -> Result<PodForecast, Failure> {
        let objects: Vec<_> = objects.into_iter().filter_map(|object| Some((built_in_key(&object)?, object))).collect();
        if objects.is_empty() {
            return Ok(PodForecast { settled: true, ..PodForecast::default() });
        }
        let Ok(before) = snapshot::read_if_allowed(session, preview::sources()).await? else {
            let request = PlanRequest { objects: objects.into_iter().map(|(_, object)| object).collect() };
            return explain_on_server(session, "plan", &request).await;
        };
        let after = Preview::of(&before, objects, SystemClock.now(), &mut SystemEntropy::new().fork());
        Ok(preview::pods::forecast(&before, &after, &|_| true))
    }

    fn validate(&self, definition: &Value, version: &str, object: &Value) -> Result<Option<Vec<String>>, Failure> {
        validate(definition, version, object.clone()).map(Some)
    }

    async fn preview_policies(
        &self,
        session: &Session,
        served: &[Resource],
        planned: &[Value],
        reports: &mut Vec<String>,
    ) -> Result<(), Failure> {
        policies::preview(session, served, planned, reports).await
    }

    async fn trace(&self, session: &Session, request: &TraceRequest) -> Result<Vec<String>, Failure> {
        net::trace_lines(session, request).await
    }

    async fn print_service_table(&self, flags: &NetTableFlags) -> Result<ExitCode, Failure> {
        net::print_table(flags).await
    }
}

fn built_in_key(object: &Value) -> Option<ObjectKey> {
    let kind = Catalog::built_in().by_kind(text(object, "/apiVersion"), text(object, "/kind"))?;
    let namespace = if kind.namespaced { text(object, "/metadata/namespace") } else { "" };
    Some(kind.key(namespace, text(object, "/metadata/name")))
}

/// Validates an object against the schema of a version. Returns the paths of unknown fields.
fn validate(definition: &Value, version: &str, mut object: Value) -> Result<Vec<String>, Failure> {
    let entry = list(definition, "/spec/versions").iter().find(|entry| text(entry, "/name") == version);
    let entry = entry.unwrap_or(&Value::Null);
    let schema = Schema::compile(at(entry, "/schema/openAPIV3Schema"), "openAPIV3Schema");
    let schema =
        schema.map_err(|_| Failure::new(format!("the definition has no valid schema for version {version}")))?;
    if let Some(fields) = object.as_object_mut().filter(|_| !at(entry, "/subresources/status").is_null()) {
        fields.remove("status");
    }
    let unknown = schema.prune(&mut object);
    schema.apply_defaults(&mut object);
    let mut violations = schema.validate(&object);
    if violations.is_empty() {
        let write = RuleWrite { old: None, new: &object, is_subresource: false };
        violations = schema.evaluate_rules(write, RUNTIME_BUDGET).violations;
    }
    if violations.is_empty() {
        return Ok(unknown);
    }
    let causes: Vec<_> =
        violations.iter().map(|violation| format!("{}: {}", violation.path, violation.message)).collect();
    Err(Failure::new(format!("{} is invalid: {}", text(&object, "/kind"), causes.join(", "))))
}

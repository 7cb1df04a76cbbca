//! `/shoal/v1/admission/bypass`: starts, shows and ends the admission bypass. The caller is an administrator.

use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use crate::request::body;
use crate::request::incoming::Incoming;
use shoal_kube::decode::{Format, Limits, decode};
use shoal_kube::json::at;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_plan::Command;
use shoal_plan::command::Regarding;
use shoal_registry::admission::bypass::{Bypass, MAX_DURATION, NAME, NAMESPACE};
use shoal_registry::identity::Identity;
use shoal_registry::options::{DeleteOptions, WriteOptions};
use shoal_registry::{Caller, Registry, ResourceRef, row};

/// The path of the endpoint.
pub const PATH: &str = "/shoal/v1/admission/bypass";
/// The audit annotation with the end of the bypass that a request started.
const UNTIL_ANNOTATION: &str = "admission.shoal.dev/bypass-until";
const BODY: Limits = Limits { max_bytes: 256, max_depth: 2, max_nodes: 8 };

/// Returns `{"bypass": {"user", "until"}}`, or `{"bypass": null}` if none is in force.
pub(super) async fn serve(registry: &Registry, incoming: Incoming) -> Result<Value, Status> {
    if let Some(name) = incoming.query.names().find(|name| *name != "timeout") {
        return Err(Status::bad_request(format!("this path takes no query parameters, but got {name:?}")));
    }
    let Incoming { method, caller, body, .. } = incoming;
    // Only the cluster itself may write the ConfigMap.
    let writer = Caller::new(Identity::controller("shoal"), caller.cause);
    let target = ResourceRef::object(row(id::CONFIG_MAPS)?, NAMESPACE, NAME);
    let user = &caller.identity.user;
    let bypass = match method {
        Method::GET | Method::HEAD => {
            registry.barrier(target.resource).await?;
            Bypass::active(registry.store(), registry.world().clock.now())
        }
        Method::POST => {
            let duration = parse_duration(&body::read(body).await?)?;
            let until = (registry.world().clock.now() + duration).whole_seconds();
            let bypass = Bypass { user: user.to_string(), until };
            store(registry, &writer, &target, &bypass).await?;
            caller.audit.add(UNTIL_ANNOTATION, until.rfc3339());
            let message = format!("{user} started an admission bypass that ends at {}", until.rfc3339());
            announce(registry, &writer, "AdmissionBypassStarted", message).await;
            Some(bypass)
        }
        Method::DELETE => {
            match registry.delete(&writer, &target, &DeleteOptions::default()).await {
                Ok(_) => {
                    announce(registry, &writer, "AdmissionBypassEnded", format!("{user} ended the admission bypass"))
                        .await;
                }
                Err(status) if status.reason == Reason::NotFound => {}
                Err(status) => return Err(status),
            }
            None
        }
        _ => {
            let message = "the server does not allow this method on the requested resource";
            return Err(Status::new(Reason::MethodNotAllowed, message));
        }
    };
    Ok(json!({ "bypass": bypass.map(|bypass| json!({ "user": bypass.user, "until": bypass.until.rfc3339() })) }))
}

fn parse_duration(body: &[u8]) -> Result<Duration, Status> {
    let request = decode(body, Format::Json, BODY)?.value;
    let has_one_field = request.as_object().is_some_and(|fields| fields.len() == 1);
    let longest = MAX_DURATION.as_secs();
    let seconds = at(&request, "/seconds").as_u64().filter(|seconds| has_one_field && (1..=longest).contains(seconds));
    let invalid = || Status::bad_request(format!("the body must be {{\"seconds\": N}}, with N from 1 to {longest}"));
    seconds.map(Duration::from_secs).ok_or_else(invalid)
}

async fn store(registry: &Registry, writer: &Caller, target: &ResourceRef<'_>, bypass: &Bypass) -> Result<(), Status> {
    let options = WriteOptions::default();
    let written = match registry.update(writer, target, bypass.to_config_map(), &options).await {
        Err(status) if status.reason == Reason::NotFound => {
            registry.create(writer, target.resource, NAMESPACE, bypass.to_config_map(), &options).await
        }
        updated => updated,
    };
    written.map(drop)
}

/// Logs the change and records it as an Event. The change stands even if the Event is lost.
async fn announce(registry: &Registry, writer: &Caller, reason: &'static str, message: String) {
    tracing::warn!("{message}");
    let regarding = Regarding {
        key: Bypass::key(),
        api_version: "v1".into(),
        kind: "ConfigMap".into(),
        uid: String::new(),
        field_path: String::new(),
    };
    let event = Command::Event { regarding: Box::new(regarding), warning: true, reason: reason.into(), message };
    if let Err(error) = registry.execute(writer, event).await {
        tracing::warn!(%error, "failed to record an Event for the admission bypass");
    }
}

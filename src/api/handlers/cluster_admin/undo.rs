//! `/shoal/v1/undo/`: the history of objects, recent deletions, undo and purge, for a user who has access to the objects.

use http::{Method, Response};

use super::input::read;
use crate::codec::answer;
use crate::request::body::Body;
use crate::request::incoming::Incoming;
use shoal_kube::status::{Reason, Status};
use shoal_procedure::undo::report::UndoRequest;
use shoal_registry::Registry;
use shoal_registry::authz::Authorizer;
use shoal_registry::query::Query;
use shoal_registry::undo::UndoSession;

pub(super) use shoal_procedure::undo::report::PREFIX;

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 1000;
/// Maximum length of a parameter: that of a resource with its group.
const MAX_PARAMETER_BYTES: usize = 512;

/// Serves the path `action` below [`PREFIX`].
pub(super) async fn serve(
    registry: &Registry,
    authorizer: &dyn Authorizer,
    action: &str,
    incoming: Incoming,
) -> Result<Response<Body>, Status> {
    let Incoming { method, query, body, caller, audit, .. } = incoming;
    let session = UndoSession::new(registry, authorizer, &caller)?;
    let text = |name: &str| query.get(name).unwrap_or_default();
    let document = match (method, action) {
        (Method::GET, "history") => {
            check_parameters(&query, &["resource", "namespace", "name", "reveal", "limit"])?;
            let reveal = query.flag("reveal");
            let history = session.history(text("resource"), text("namespace"), text("name"), reveal, limit(&query)?);
            serde_json::to_string(&history.await?)
        }
        (Method::GET, "deletions") => {
            check_parameters(&query, &["namespace", "limit"])?;
            let namespace = query.get("namespace").filter(|namespace| !namespace.is_empty());
            serde_json::to_string(&session.deletions(namespace, limit(&query)?).await?)
        }
        (Method::POST, "revert" | "purge") => {
            // `?dryRun=true` must not be ignored.
            check_parameters(&query, &[])?;
            let request: UndoRequest = read(body).await?;
            audit.set_request_body(&serde_json::json!(request));
            let report = if action == "purge" { session.purge(&request).await } else { session.undo(&request).await };
            serde_json::to_string(&report?)
        }
        (_, "history" | "deletions" | "revert" | "purge") => {
            return Err(Status::new(Reason::MethodNotAllowed, "the server does not allow this method on this path"));
        }
        _ => return Err(Status::no_such_path()),
    };
    Ok(answer::response("application/json", document.map_err(|error| Status::internal(error.to_string()))?))
}

fn check_parameters(query: &Query, known: &[&str]) -> Result<(), Status> {
    // `kubectl --request-timeout` adds `timeout` to every request.
    if let Some(name) = query.names().find(|name| *name != "timeout" && !known.contains(name)) {
        return Err(Status::bad_request(format!("unknown query parameter {name:?}")));
    }
    if known.iter().filter_map(|name| query.get(name)).any(|value| value.len() > MAX_PARAMETER_BYTES) {
        return Err(Status::bad_request(format!("a query parameter must have at most {MAX_PARAMETER_BYTES} bytes")));
    }
    Ok(())
}

fn limit(query: &Query) -> Result<usize, Status> {
    let Some(limit) = query.get("limit") else { return Ok(DEFAULT_LIMIT) };
    let valid = limit.parse().ok().filter(|limit| (1..=MAX_LIMIT).contains(limit));
    valid.ok_or_else(|| Status::bad_request(format!("limit must be a number from 1 to {MAX_LIMIT}")))
}

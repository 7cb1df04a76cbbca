//! `/shoal/v1/sessions`: lists and revokes the sessions of the dashboard.

use std::time::Duration;

use http::{Method, Response};
use serde_json::{Value, json};

use crate::codec::answer;
use crate::credentials::sessions::{SessionInfo, SessionStore};
use crate::request::body::Body;
use crate::request::deadline;
use crate::request::incoming::Incoming;
use shoal_kube::status::{Reason, Status};
use shoal_registry::authz::is_administrator;

const PATH: &str = "/shoal/v1/sessions";
const TIMEOUT: Duration = Duration::from_secs(20);

/// Whether `path` is the collection or one session.
pub fn is_sessions_path(path: &str) -> bool {
    path.strip_prefix(PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Selects sessions by the ID in the path and by `?user=`. GET returns them, and DELETE revokes and returns them.
pub async fn serve(store: &SessionStore, incoming: Incoming) -> Result<Response<Body>, Status> {
    let Incoming { method, path, query, caller, .. } = incoming;
    if !is_administrator(&caller.identity) {
        return Err(Status::new(Reason::Forbidden, "forbidden: only cluster administrators can use this endpoint"));
    }
    if !matches!(method, Method::GET | Method::HEAD | Method::DELETE) {
        return Err(Status::new(Reason::MethodNotAllowed, "sessions support only GET and DELETE"));
    }
    if let Some(name) = query.names().find(|name| !matches!(*name, "user" | "timeout")) {
        return Err(Status::bad_request(format!("unknown query parameter {name:?}")));
    }
    let id = path.strip_prefix(PATH).and_then(|rest| rest.strip_prefix('/'));
    let user = query.get("user");
    let is_delete = method == Method::DELETE;
    if is_delete && id.is_none() && user.is_none() {
        return Err(Status::bad_request("name a session in the path, or a user with ?user="));
    }
    let select = async {
        let mut sessions = store.list().await?;
        sessions.retain(|session| id.is_none_or(|id| id == session.id) && user.is_none_or(|user| user == session.user));
        if let Some(id) = id.filter(|_| sessions.is_empty()) {
            return Err(Status::not_found("", "sessions", id));
        }
        if is_delete {
            let ids: Vec<&str> = sessions.iter().map(|session| session.id.as_str()).collect();
            store.revoke(&ids).await?;
        }
        Ok(sessions)
    };
    let items: Vec<Value> = deadline::within(TIMEOUT, Box::pin(select)).await?.iter().map(describe).collect();
    Ok(answer::response("application/json", json!({ "items": items }).to_string()))
}

fn describe(session: &SessionInfo) -> Value {
    let SessionInfo { id, user, via, created, expires } = session;
    json!({ "id": id, "user": user, "via": via, "created": created.rfc3339(), "expires": expires.rfc3339() })
}

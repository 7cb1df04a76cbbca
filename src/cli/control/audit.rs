//! Audits the requests on the local socket as requests for paths below `/shoal/v1/local/`.

use serde_json::Value;
use tokio::net::unix::UCred;

use shoal_kube::status::{Reason, Status};
use shoal_registry::audit::{AuditLog, AuditRecord};
use shoal_registry::identity::{AUTHENTICATED, Identity, MASTERS};

const USER: &str = "system:shoal:local";

/// Begins the record of `request`, a serialized `LocalRequest`: a name, or an object with a name and its arguments.
pub(super) fn begin(log: &AuditLog, request: &Value, is_write: bool, client: UCred) -> AuditRecord {
    let (name, arguments) = match request.as_object().and_then(|fields| fields.iter().next()) {
        Some((name, arguments)) => (name.as_str(), Some(arguments)),
        None => (request.as_str().unwrap_or_default(), None),
    };
    let extra = client.pid().map(|pid| ("shoal.dev/pid".to_owned(), vec![pid.to_string()])).into_iter().collect();
    let user = Identity::new(USER, &[MASTERS, AUTHENTICATED]).known_as(&client.uid().to_string(), extra);
    let path = format!("/shoal/v1/local/{}", name.to_lowercase());
    let record = log.begin_operation(&user, if is_write { "post" } else { "get" }, &path, &[]);
    if let Some(arguments) = arguments {
        record.annotations().add("audit.shoal.dev/arguments", arguments.to_string());
    }
    record
}

/// Ends the record. It never includes the response, which can be a kubeconfig.
pub(super) fn end(record: AuditRecord, is_success: bool) {
    let failure = (!is_success).then(|| Status::new(Reason::InternalError, ""));
    record.set_outcome(failure.as_ref().map_or(200, |status| status.code), failure.as_ref());
}

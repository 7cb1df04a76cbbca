//! Audits the requests on the local socket as requests for paths below `/shoal/v1/local/`.

use serde_json::Value;
use tokio::net::unix::UCred;

use shoal_kube::status::{Reason, Status};
use shoal_model::CollectTree as _;
use shoal_registry::audit::{AuditLog, AuditRecord};
use shoal_registry::identity::{AUTHENTICATED, Identity, MASTERS};

const USER: &str = "system:shoal:local";

/// Begins the record of `request`, a serialized `LocalRequest`: a name, or an object with a name and its arguments.
pub(super) fn begin(log: &AuditLog, request: &Value, is_write: bool, client: UCred) -> AuditRecord {
    let (name, arguments) = match request.as_object().and_then(|fields| fields.iter().next()) {
        Some((name, arguments)) => (name.as_str(), Some(arguments)),
        None => (request.as_str().unwrap_or_default(), None),
    };
    let extra = client.pid().map(|pid| ("shoal.dev/pid".to_owned(), vec![pid.to_string()])).into_iter().collect_tree();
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::control::LocalRequest;
    use shoal_policy::audit::{DEFAULT_POLICY, read_policy};
    use shoal_registry::audit::{AuditConfig, BatchLimits, EventBuffer};

    #[tokio::test]
    async fn audit_records_the_writes_on_the_local_socket() {
        let world = shoal_world::World {
            clock: Arc::new(shoal_world::clock::SystemClock),
            entropy: Arc::new(shoal_world::entropy::SeededEntropy::new(1)),
            disk: Arc::new(shoal_world::disk::real::RealDisk),
            tasks: Default::default(),
        };
        let limits = BatchLimits { max_bytes: 1 << 20, batch_bytes: 1, max_wait: Duration::ZERO };
        let buffer = Arc::new(EventBuffer::new("log", limits));
        let policy = read_policy(DEFAULT_POLICY).unwrap();
        let log = AuditLog::default();
        log.start(AuditConfig { policy, includes_own_writes: false, buffers: vec![Arc::clone(&buffer)] }, &world);
        let client = tokio::net::UnixStream::pair().unwrap().0.peer_cred().unwrap();
        for request in [LocalRequest::Report, LocalRequest::Kubeconfig { ttl_seconds: 60 }] {
            end(begin(&log, &json!(request), request.is_write(), client), true);
        }
        let mut lines = Vec::new();
        buffer.take(&mut lines);
        let event: Value = serde_json::from_slice(&lines).unwrap();
        assert_eq!(event["requestURI"], "/shoal/v1/local/kubeconfig");
        assert_eq!(event["user"]["uid"], client.uid().to_string());
        assert_eq!(event["annotations"]["audit.shoal.dev/arguments"], r#"{"ttl_seconds":60}"#);
    }
}

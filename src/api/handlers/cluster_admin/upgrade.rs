//! The paths below `/shoal/v1/upgrade`. The `cluster_admin` handler has checked that the caller is an administrator.
//!
//! A binary's checksum is part of the path, so that the audit log records it at the level `Metadata`.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::input::{self, read};
use crate::gateway::image_upload::CHUNK_BYTES;
use crate::request::body;
use crate::request::incoming::Incoming;
use shoal_kube::status::{Reason, Status};
use shoal_procedure::upgrade::node::UpgradeStatus;
use shoal_procedure::upgrade::operation::{
    Checksum, HealthGate, MAX_BINARY_BYTES, MAX_SIGNATURE_BYTES, OfferedBinary, UpgradeGoal, UpgradeOffer,
    UpgradeOperation,
};

/// The path of the status, and the prefix of the others.
pub const PATH: &str = "/shoal/v1/upgrade";
/// Turns the path that starts an operation into that of its dry run, which older releases do not serve.
pub const DRY_RUN_SUFFIX: &str = "/dry-run";

/// Starts and reports upgrades.
#[async_trait]
pub trait UpgradeAdmin: Send + Sync {
    async fn status(&self) -> Result<UpgradeStatus, Status>;

    /// Stores a part of a binary on this node. Parts must arrive in order, and may be repeated.
    async fn upload(&self, sha256: Checksum, offset: u64, chunk: Bytes) -> Result<(), Status>;

    /// Starts an operation, or returns the running one if it has the same goal. 409 if it may not start.
    async fn begin(&self, request: UpgradeRequest) -> Result<UpgradeOperation, Status>;

    /// Takes one step of the checks of an operation, and starts nothing. `id` is from the previous step's response.
    /// 409 if the operation would be refused.
    async fn dry_run(&self, request: UpgradeRequest, id: Option<u64>) -> Result<UpgradeDryRun, Status>;
}

/// The progress of a dry run.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeDryRun {
    /// The ID under which nodes report their results.
    pub id: u64,
    /// Why the client must repeat the request; `None` once all checks have passed.
    pub waiting_for: Option<String>,
}

/// A validated request for an operation.
pub struct UpgradeRequest {
    pub goal: UpgradeGoal,
    pub gate: HealthGate,
    pub user: String,
}

/// The body of a request that starts an operation.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub struct UpgradeOptions {
    pub gate: HealthGate,
    /// The size of the uploaded binary. Only for an upgrade.
    pub size_bytes: Option<u64>,
    /// The text of its minisign signature. Only for an upgrade.
    pub signature: Option<String>,
    /// Further uploaded binaries, by `kubernetes.io/arch`. Only for an upgrade. Release 0.2.0 rejects the field.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub other_architectures: BTreeMap<String, OfferedBinary>,
    /// Continues the dry run with this ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dry_run_id: Option<u64>,
}

/// The rest of `path` if it is one of these paths.
pub(super) fn strip_prefix(path: &str) -> Option<&str> {
    path.strip_prefix(PATH).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub(super) async fn serve(admin: &dyn UpgradeAdmin, rest: &str, incoming: Incoming) -> Result<Value, Status> {
    // `?dryRun=All` must not start an upgrade.
    if let Some(name) = incoming.query.names().find(|name| *name != "timeout") {
        return Err(Status::bad_request(format!("this path takes no query parameters, but got {name:?}")));
    }
    let is_start = |path: &&str| matches!(path.rsplit('/').next(), Some("start" | "rollback" | "finalize"));
    let dry_run = rest.strip_suffix(DRY_RUN_SUFFIX).filter(is_start);
    let parts: Vec<&str> = dry_run.unwrap_or(rest).split('/').filter(|part| !part.is_empty()).collect();
    let user = incoming.caller.identity.user.to_string();
    let (goal, options): (UpgradeGoal, UpgradeOptions) = match (incoming.method.as_str(), parts.as_slice()) {
        ("GET" | "HEAD", []) => return Ok(json!(admin.status().await?)),
        ("POST", ["binaries", sha256, "chunks", offset]) => {
            let chunk = body::read(incoming.body).await?;
            let offset = offset.parse().ok().filter(|offset| *offset < MAX_BINARY_BYTES && chunk.len() <= CHUNK_BYTES);
            let offset = offset.ok_or_else(|| {
                Status::bad_request(format!(
                    "a binary is limited to {MAX_BINARY_BYTES} bytes, in chunks of {CHUNK_BYTES}"
                ))
            })?;
            admin.upload(sha256.parse().map_err(Status::bad_request)?, offset, chunk).await?;
            return Ok(json!({}));
        }
        ("POST", ["binaries", sha256, "start"]) => {
            let mut options = read(incoming.body).await?;
            (UpgradeGoal::Upgrade(take_offer(sha256, &mut options)?), options)
        }
        ("POST", ["rollback"]) => (UpgradeGoal::Rollback, read(incoming.body).await?),
        ("POST", ["finalize"]) => (UpgradeGoal::Finalize, read(incoming.body).await?),
        (_, [] | ["rollback" | "finalize"] | ["binaries", _, "start"] | ["binaries", _, "chunks", _]) => {
            return Err(Status::new(Reason::MethodNotAllowed, "the server does not allow this method on this path"));
        }
        _ => return Err(Status::no_such_path()),
    };
    if options.size_bytes.is_some() || options.signature.is_some() || !options.other_architectures.is_empty() {
        return Err(Status::bad_request(
            "sizeBytes, signature and otherArchitectures apply only to the start of an upgrade",
        ));
    }
    options.gate.validate().map_err(Status::bad_request)?;
    let request = UpgradeRequest { goal, gate: options.gate, user };
    match (dry_run, options.dry_run_id) {
        (Some(_), id) => Ok(json!(admin.dry_run(request, id).await?)),
        (None, Some(_)) => Err(Status::bad_request("dryRunId applies only to a dry run")),
        (None, None) => Ok(json!(admin.begin(request).await?)),
    }
}

fn take_offer(sha256: &str, options: &mut UpgradeOptions) -> Result<UpgradeOffer, Status> {
    let size_bytes = options.size_bytes.take().unwrap_or(0);
    let signature = options.signature.take();
    check_limits(size_bytes, signature.as_deref())?;
    let other_architectures = std::mem::take(&mut options.other_architectures);
    for (architecture, binary) in &other_architectures {
        input::name(architecture)?;
        check_limits(binary.size_bytes, binary.signature.as_deref())?;
    }
    let sha256 = sha256.parse().map_err(Status::bad_request)?;
    Ok(UpgradeOffer { sha256, size_bytes, signature, uploaded_to: String::new(), other_architectures })
}

fn check_limits(size_bytes: u64, signature: Option<&str>) -> Result<(), Status> {
    if !(1..=MAX_BINARY_BYTES).contains(&size_bytes) {
        return Err(Status::bad_request(format!("sizeBytes must be 1 to {MAX_BINARY_BYTES}")));
    }
    if signature.is_some_and(|signature| signature.len() > MAX_SIGNATURE_BYTES) {
        return Err(Status::bad_request(format!("a signature is limited to {MAX_SIGNATURE_BYTES} bytes")));
    }
    Ok(())
}

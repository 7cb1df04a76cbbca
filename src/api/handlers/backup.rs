//! `/shoal/v1/backup` and `/shoal/v1/restore`: every object as a stream, and raw changes in bounded transactions.
//!
//! A client computes the batches of a restore with `plan`; `restore` has the server's steps.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use http::Response;
use serde_json::{Value, json};

use crate::codec::answer;
use crate::request::body::{self, Body};
use crate::request::incoming::Incoming;
use shoal_kube::status::Status;
use shoal_model::message_pack;
use shoal_registry::backup::Batch;
use shoal_registry::backup::restore::{self, RestoreId};
use shoal_registry::{Registry, store_failure};
use shoal_store::Freshness;
use shoal_store::backup::{Head, chunks};

/// Streams a backup as of now. Without a quorum it is one of what this node has, and the answer warns of that.
pub async fn backup(registry: &Registry, cluster: String) -> Result<Response<Body>, Status> {
    let store = registry.store();
    let stale = match store.refresh().await.map_err(|error| store_failure(&error))? {
        Freshness::Newest(_) => None,
        Freshness::Stale(silence) => Some(shoal_registry::Stale(silence)),
    };
    let time = registry.world().clock.now().rfc3339();
    let release = env!("CARGO_PKG_VERSION").into();
    let head = Head { cluster, revision: store.revision().0, time, release };
    let mut response = answer::typed("application/octet-stream", body::stream(chunks(store.clone(), &head)));
    answer::warn(response.headers_mut(), &stale.iter().map(ToString::to_string).collect::<Vec<_>>());
    Ok(response)
}

/// A request below `/shoal/v1/restore`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreStep {
    /// `/restore`: a batch of an older client.
    Unannounced,
    /// `/restore/begin`.
    Begin,
    /// `/restore/namespaces/{name}/begin`. An older server has no such route, so it cannot mistake the scope.
    BeginNamespace(String),
    /// `/restore/imports/{name}/begin`.
    BeginImport(String),
    /// `/restore/{id}/batch`.
    Batch(RestoreId),
    /// `/restore/{id}/finish`.
    Finish(RestoreId),
    /// `/restore/abandon`.
    Abandon,
}

impl RestoreStep {
    /// Parses the path segments after `restore`.
    ///
    /// # Errors
    /// 404 for an unknown path.
    pub fn parse(segments: &[&str]) -> Result<Self, Status> {
        let id = |text: &str| text.parse().map(RestoreId).map_err(|_| Status::no_such_path());
        match segments {
            [] => Ok(Self::Unannounced),
            ["begin"] => Ok(Self::Begin),
            ["namespaces", name, "begin"] => Ok(Self::BeginNamespace((*name).to_owned())),
            ["imports", name, "begin"] => Ok(Self::BeginImport((*name).to_owned())),
            ["abandon"] => Ok(Self::Abandon),
            [run, "batch"] => id(run).map(Self::Batch),
            [run, "finish"] => id(run).map(Self::Finish),
            _ => Err(Status::no_such_path()),
        }
    }
}

/// Serves one step of a restore.
pub async fn serve_restore(registry: &Arc<Registry>, step: RestoreStep, incoming: Incoming) -> Result<Value, Status> {
    let caller = &incoming.caller;
    let bytes = body::read(incoming.body).await?;
    let batch = || {
        message_pack::decode::<Batch>(&bytes)
            .map_err(|error| Status::bad_request(format!("invalid restore batch: {error}")))
    };
    match step {
        RestoreStep::Unannounced => Ok(json!(restore::apply_unannounced(registry, caller, &batch()?).await?)),
        RestoreStep::Batch(id) => Ok(json!(restore::apply(registry, caller, id, &batch()?).await?)),
        _ if !bytes.is_empty() => Err(Status::bad_request("this request takes no body")),
        RestoreStep::Begin => Ok(json!(restore::begin(registry, caller).await?)),
        RestoreStep::BeginNamespace(name) => Ok(json!(restore::begin_namespace(registry, caller, &name).await?)),
        RestoreStep::BeginImport(name) => Ok(json!(restore::begin_import(registry, caller, &name).await?)),
        RestoreStep::Finish(id) => restore::finish(registry, caller, id).await.map(|()| json!({})),
        RestoreStep::Abandon => Ok(json!({ "abandoned": restore::abandon(registry, caller).await? })),
    }
}

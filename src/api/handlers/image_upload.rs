//! `/shoal/v1/members/NODE/image-uploads`: sends an image archive to a node in chunks, and imports it there.
//!
//! Each request is small and has a deadline, so an archive of any size passes within the API's usual limits. All steps
//! but the first are idempotent. The `cluster_admin` handler has checked that the caller is an administrator.

use http::{Method, Response};
use serde_json::json;

use crate::codec::answer;
use crate::gateway::NodeGateway;
pub use crate::gateway::image_upload::{CHUNK_BYTES, UploadState, UploadStep};
use crate::request::body::{self, Body};
use crate::request::incoming::Incoming;
use shoal_kube::status::{Reason, Status};

/// Forwards one step to `node`.
pub(crate) async fn serve(
    gateway: &dyn NodeGateway,
    node: &str,
    step: UploadStep,
    incoming: Incoming,
) -> Result<Response<Body>, Status> {
    if incoming.method != Method::POST {
        return Err(Status::new(Reason::MethodNotAllowed, "image uploads accept only POST"));
    }
    let chunk = body::read(incoming.body).await?;
    if chunk.len() > CHUNK_BYTES {
        return Err(Status::new(Reason::RequestEntityTooLarge, format!("a chunk is limited to {CHUNK_BYTES} bytes")));
    }
    let state = gateway.upload_image(node, step, chunk).await?;
    Ok(answer::response("application/json", json!(state).to_string()))
}

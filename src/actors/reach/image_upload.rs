//! A step of an image upload over the mesh: the chunk follows the grant, and the result follows the chunk.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::container_request::{self, ContainerRequest, What};
use super::{PODS, VERSION, unreachable};
use crate::refused::RefusedStatus;
use shoal_api::gateway::{ContainerRef, NodeGateway};
use shoal_api::handlers::image_upload::{CHUNK_BYTES, UploadState, UploadStep};
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::fabric::Duplex;
use shoal_mesh::handle::Mesh;
use shoal_model::NodeId;

const STEP_TIMEOUT: Duration = Duration::from_secs(45);
/// The largest result holds the image names of an archive.
const MAX_RESULT_BYTES: u64 = 4 << 20;

/// Performs a step on another node.
pub(super) async fn send(mesh: &Mesh, node: &str, step: UploadStep, chunk: Bytes) -> Result<UploadState, Status> {
    let about = ContainerRef { node: node.to_owned(), ..ContainerRef::default() };
    let header = container_request::encode(&ContainerRequest::new(&about, What::UploadImage(step, chunk.len())))?;
    let to = Address::new(&NodeId(node.into()), PODS);
    let opened = mesh.open(&to, Class::Bulk, VERSION, header, super::PATIENCE).await;
    let (_, Duplex { mut send, receive }) = opened.map_err(|failure| open_failure(node, &failure))?;
    let exchange = async {
        send.write_all(&chunk).await?;
        send.flush().await?;
        let mut result = Vec::new();
        receive.take(MAX_RESULT_BYTES).read_to_end(&mut result).await.map(|_| result)
    };
    let result = timeout(STEP_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let result = result.map_err(|error| Status::new(Reason::ServiceUnavailable, format!("node {node:?}: {error}")))?;
    container_request::decode::<Result<UploadState, RefusedStatus>>(&result.into())?.map_err(Status::from)
}

/// Performs a step for another node.
pub(super) async fn serve(here: &dyn NodeGateway, step: UploadStep, length: usize, duplex: Duplex) {
    let Duplex { mut send, mut receive } = duplex;
    let exchange = async {
        if length > CHUNK_BYTES {
            return Err(io::Error::other("the chunk is too large"));
        }
        let mut chunk = vec![0; length];
        receive.read_exact(&mut chunk).await?;
        let result = here.upload_image("", step, chunk.into()).await.map_err(|status| RefusedStatus::from(&status));
        let encoded = container_request::encode(&result).map_err(|status| io::Error::other(status.message))?;
        send.write_all(&encoded).await?;
        send.shutdown().await
    };
    if let Ok(Err(error)) = timeout(STEP_TIMEOUT, exchange).await {
        tracing::debug!(%error, "a step of an image upload was interrupted");
    }
}

fn open_failure(node: &str, failure: &CallError) -> Status {
    match failure {
        CallError::Refused(Rejection::UnknownMessage(_)) => Status::new(
            Reason::NotImplemented,
            "the node runs an older release that does not accept image uploads; upgrade it, or copy the archive \
             there and run `shoal image import` on it",
        ),
        _ => unreachable(node, failure),
    }
}

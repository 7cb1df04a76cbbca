//! `/shoal/v1/members/NODE/volume-jobs`: connects a client that backs up or restores volumes to a node.
//!
//! The connection is upgraded, and its bytes are relayed unchanged. The `cluster_admin` handler has checked that the
//! caller is an administrator.

use http::header::{CONNECTION, HeaderValue, UPGRADE};
use http::{Method, Response, StatusCode};
use hyper_util::rt::TokioIo;

use super::streams::OpenStreams;
use crate::request::body::{self, Body};
use crate::request::incoming::Incoming;
use shoal_kube::status::Status;
use shoal_mesh::fabric::Duplex;

/// The value of the `Upgrade` header.
pub const PROTOCOL: &str = "shoal-volume-job/1";
const BUFFER_BYTES: usize = 256 * 1024;

/// The path for jobs on `node`.
pub fn path(node: &str) -> String {
    format!("/shoal/v1/members/{node}/volume-jobs")
}

/// The node in a path that [`path`] returns.
pub(crate) fn node_in(path: &str) -> Option<&str> {
    path.strip_prefix("/shoal/v1/members/")?.strip_suffix("/volume-jobs")
}

/// Upgrades the connection and joins it to the stream that `open` returns.
pub(crate) async fn serve(
    streams: &OpenStreams,
    open: impl Future<Output = Result<Duplex, Status>>,
    mut incoming: Incoming,
) -> Result<Response<Body>, Status> {
    let is_requested =
        incoming.method == Method::POST && incoming.headers.get(UPGRADE).is_some_and(|to| to == PROTOCOL);
    let upgrade = incoming.upgrade.take().filter(|_| is_requested);
    let upgrade =
        upgrade.ok_or_else(|| Status::bad_request(format!("this path takes a POST that upgrades to {PROTOCOL}")))?;
    let hold = streams.hold(&incoming)?;
    let Duplex { send, receive } = open.await?;
    hold.run(async move {
        let Ok(client) = upgrade.await else { return };
        let mut client = TokioIo::new(client);
        let mut node = tokio::io::join(receive, send);
        let _ = tokio::io::copy_bidirectional_with_sizes(&mut client, &mut node, BUFFER_BYTES, BUFFER_BYTES).await;
    });
    let mut response = Response::new(body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
    Ok(response)
}

//! Streams layers to the API. `kube::Client` sends only bodies that are in memory.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use kube::client::ConfigExt as _;
use kube::core::Status;
use tower::util::BoxCloneService;
use tower::{BoxError, ServiceBuilder, ServiceExt as _};

use super::archive::index::{Extent, TarIndex};
use crate::failure::Failure;

/// An upload fails if no byte is sent for this long. After the last byte, the node still has to sync its disk.
const STALL_TIMEOUT: Duration = Duration::from_mins(2);
const MAX_RESPONSE_BYTES: usize = 64 << 10;

pub(super) struct Uploader {
    service: BoxCloneService<Request<UnsyncBoxBody<Bytes, io::Error>>, Response<Incoming>, BoxError>,
    archive: Arc<TarIndex>,
}

impl Uploader {
    pub fn new(config: &kube::Config, archive: TarIndex) -> Result<Self, Failure> {
        let service = ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .option_layer(config.auth_layer()?)
            .layer(config.extra_headers_layer()?)
            .map_err(BoxError::from)
            .service(Client::builder(TokioExecutor::new()).build(config.rustls_https_connector()?));
        Ok(Self { service: BoxCloneService::new(service), archive: Arc::new(archive) })
    }

    /// Sends a part of the archive, and counts its bytes in `sent`.
    pub async fn put(&self, path: &str, extent: Extent, sent: &Arc<AtomicU64>) -> Result<(), kube::Error> {
        let (archive, counter) = (Arc::clone(&self.archive), Arc::clone(sent));
        let frames = extent.chunks().map(move |chunk| {
            counter.fetch_add(chunk.size, Ordering::Relaxed);
            archive.read(chunk).map(|bytes| Frame::data(Bytes::from(bytes)))
        });
        let request = Request::put(path)
            .header(header::CONTENT_TYPE, "application/octet-stream")
            .header(header::CONTENT_LENGTH, extent.size)
            .body(StreamBody::new(futures::stream::iter(frames)).boxed_unsync())
            .map_err(kube::Error::HttpError)?;
        let exchange =
            async { check(self.service.clone().oneshot(request).await.map_err(kube::Error::Service)?).await };
        tokio::select! {
            result = exchange => result,
            () = stalled(sent) => Err(kube::Error::Service("the upload stalled".into())),
        }
    }
}

async fn check(response: Response<Incoming>) -> Result<(), kube::Error> {
    let code = response.status();
    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await.map_err(kube::Error::Service)?;
    if code.is_success() {
        return Ok(());
    }
    // A proxy in front of the API does not respond with a Status.
    let status = shoal_model::json_text::read(&body.to_bytes());
    let status = status.unwrap_or_else(|_| Status::failure(&code.to_string(), ""));
    Err(kube::Error::Api(status.with_code(code.as_u16()).boxed()))
}

async fn stalled(sent: &AtomicU64) {
    let mut idle = Duration::ZERO;
    while idle < STALL_TIMEOUT {
        let (before, interval) = (sent.load(Ordering::Relaxed), STALL_TIMEOUT / 10);
        tokio::time::sleep(interval).await;
        idle = if sent.load(Ordering::Relaxed) == before { idle + interval } else { Duration::ZERO };
    }
}

//! An HTTPS client for one Service or URL.
//!
//! The client speaks HTTP/1.1, as kube-apiserver does with webhooks, so concurrent requests spread over the endpoints.
//! Connections are pooled by endpoint address: an endpoint that is no longer ready gets no further request. Redirects
//! are returned to the caller, and proxy environment variables are ignored.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{CONTENT_LENGTH, HOST, HeaderValue, TRANSFER_ENCODING};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Request, Response, Uri, Version};
use http_body_util::{BodyExt as _, Collected, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::pki_types::ServerName;
use tokio::sync::Semaphore;
use tower::Service;

use super::dial::TcpDialer;
use super::endpoints::{EndpointResolver, ResolveError, ServicePort};
use super::tls::{TlsError, TlsSettings};
use crate::request::body::{self, Body};

/// Maximum number of concurrent requests of one client. Further requests wait, within their timeout.
const MAX_IN_FLIGHT: usize = 256;
/// A client uses at most this many endpoints of a Service, which limits the size of its pool.
const MAX_ENDPOINTS: usize = 16;
const MAX_IDLE_PER_ENDPOINT: usize = 32;
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Limits the TCP and TLS handshakes, which continue in the background if their request gets another connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_HEAD_BYTES: usize = 64 << 10;

/// The server that a client calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// A ready endpoint of a Service, or its external name. The certificate must be for `NAME.NAMESPACE.svc`.
    Service { namespace: String, name: String, port: u16 },
    /// The host and port of an `https` URL. Each request supplies its own path.
    Url(Uri),
}

/// Limits of one request.
#[derive(Debug, Clone, Copy)]
pub struct ResponseLimits {
    /// Covers everything from the wait for a connection to the last byte of the response.
    pub timeout: Duration,
    /// Maximum size of the response body.
    pub max_bytes: usize,
}

/// Why a client was not created, or a request got no complete response.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("invalid destination: {0}")]
    Destination(String),
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The request was not sent.
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    /// The connection or the TLS handshake failed. The request was not sent.
    #[error("failed to connect to {address}: {cause}")]
    Connect { address: Authority, cause: String },
    /// The server may have processed the request, as in the two cases below.
    #[error("failed to read the response of {address}: {cause}")]
    Exchange { address: Authority, cause: String },
    #[error("the request timed out after {0:?}")]
    Timeout(Duration),
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
}

/// A client with its own connection pool. Create one for each version of a configuration, and share it.
#[derive(shoal_model::ThreadSafe)]
pub struct HttpsClient {
    destination: Destination,
    /// The server's name and port, for the `Host` header.
    authority: Authority,
    resolver: Arc<EndpointResolver>,
    pool: Client<Connector, Body>,
    in_flight: Semaphore,
    next_endpoint: AtomicUsize,
}

impl HttpsClient {
    /// Creates a client. It connects at its first request.
    pub fn new(
        resolver: Arc<EndpointResolver>,
        destination: Destination,
        tls: TlsSettings<'_>,
    ) -> Result<Self, ClientError> {
        let authority = destination.authority()?;
        let host = authority.host().trim_start_matches('[').trim_end_matches(']');
        let server_name = ServerName::try_from(host.to_owned()).map_err(invalid_destination)?;
        let tcp = TcpDialer::new(matches!(destination, Destination::Service { .. }));
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls.to_config()?)
            .https_only()
            .with_server_name_resolver(FixedServerNameResolver::new(server_name))
            .enable_http1()
            .wrap_connector(tcp);
        let pool = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(MAX_IDLE_PER_ENDPOINT)
            .http1_max_buf_size(MAX_HEAD_BYTES)
            .build(Connector(connector));
        let in_flight = Semaphore::new(MAX_IN_FLIGHT);
        let next_endpoint = AtomicUsize::new(resolver.first_turn());
        Ok(Self { destination, authority, resolver, pool, in_flight, next_endpoint })
    }

    /// Sends a request and reads the whole response, whatever its status. Only the path and query of the URI are used.
    pub async fn send(&self, request: Request<Bytes>, limits: ResponseLimits) -> Result<Response<Bytes>, ClientError> {
        let exchange = tokio::time::timeout(limits.timeout, self.exchange(request, limits.max_bytes));
        exchange.await.map_err(|_| ClientError::Timeout(limits.timeout))?
    }

    /// Sends a request whose body is streamed, and returns when the head of the response has arrived. After a 101
    /// response, [`hyper::upgrade::on`] yields the connection. The caller limits the time and the number of requests.
    pub async fn stream(&self, request: Request<Body>) -> Result<Response<Incoming>, ClientError> {
        self.open(self.next_address()?, request).await
    }

    async fn exchange(&self, request: Request<Bytes>, max_bytes: usize) -> Result<Response<Bytes>, ClientError> {
        // The semaphore is never closed.
        let _permit = self.in_flight.acquire().await;
        let address = self.next_address()?;
        let (head, body) = self.open(address.clone(), request.map(body::full)).await?.into_parts();
        let body = Limited::new(body, max_bytes);
        let has_framing = head.headers.contains_key(CONTENT_LENGTH) || head.headers.contains_key(TRANSFER_ENCODING);
        let read = if has_framing { body.collect().await.map(Collected::to_bytes) } else { read_to_close(body).await };
        match read {
            Ok(body) => Ok(Response::from_parts(head, body)),
            Err(error) if error.is::<LengthLimitError>() => Err(ClientError::TooLarge(max_bytes)),
            Err(error) => Err(ClientError::Exchange { address, cause: cause_of(&*error) }),
        }
    }

    async fn open(&self, address: Authority, request: Request<Body>) -> Result<Response<Incoming>, ClientError> {
        let (mut head, body) = request.into_parts();
        let path = head.uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
        let uri = Uri::builder().scheme(Scheme::HTTPS).authority(address.clone()).path_and_query(path);
        head.uri = uri.build().map_err(invalid_destination)?;
        head.version = Version::HTTP_11;
        head.headers.insert(HOST, HeaderValue::from_str(self.authority.as_str()).map_err(invalid_destination)?);
        match self.pool.request(Request::from_parts(head, body)).await {
            Ok(response) => Ok(response),
            Err(error) if error.is_connect() => Err(ClientError::Connect { address, cause: cause_of(&error) }),
            Err(error) => Err(ClientError::Exchange { address, cause: cause_of(&error) }),
        }
    }

    /// The address for the next request. The endpoints of a Service take turns.
    fn next_address(&self) -> Result<Authority, ClientError> {
        let Destination::Service { namespace, name, port } = &self.destination else {
            return Ok(self.authority.clone());
        };
        let address = match self.resolver.resolve(namespace, name, ServicePort::Number(*port)) {
            Ok(endpoints) => {
                let turn = self.next_endpoint.fetch_add(1, Ordering::Relaxed);
                let endpoint = endpoints.get(turn % endpoints.len().clamp(1, MAX_ENDPOINTS));
                endpoint.ok_or_else(|| ResolveError::NoEndpoints(name.clone()))?.address.to_string()
            }
            Err(ResolveError::ExternalName { host, .. }) => format!("{host}:{port}"),
            Err(error) => return Err(error.into()),
        };
        address.parse().map_err(invalid_destination)
    }
}

impl Destination {
    fn authority(&self) -> Result<Authority, ClientError> {
        match self {
            Self::Service { namespace, name, port } => {
                format!("{name}.{namespace}.svc:{port}").parse().map_err(invalid_destination)
            }
            Self::Url(url) => match url.authority() {
                Some(authority) if authority.as_str().contains('@') => {
                    Err(invalid_destination("the URL must not contain a user name or password"))
                }
                Some(authority) if url.scheme() == Some(&Scheme::HTTPS) => Ok(authority.clone()),
                _ => Err(invalid_destination("the URL must begin with https:// and a host")),
            },
        }
    }
}

/// Applies [`CONNECT_TIMEOUT`].
#[derive(Clone)]
struct Connector(HttpsConnector<TcpDialer>);

impl Service<Uri> for Connector {
    type Response = <HttpsConnector<TcpDialer> as Service<Uri>>::Response;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.0.call(uri);
        Box::pin(async move { tokio::time::timeout(CONNECT_TIMEOUT, connecting).await? })
    }
}

/// Reads a body that ends with its connection. Like Go, it accepts an end without TLS's `close_notify`, which Python's
/// servers do not send. The callers parse JSON, so they notice a truncated body.
async fn read_to_close(mut body: Limited<Incoming>) -> Result<Bytes, Box<dyn Error + Send + Sync>> {
    let is_eof = |error: &io::Error| error.kind() == io::ErrorKind::UnexpectedEof;
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        match frame {
            Ok(frame) => bytes.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Err(error) if error.source().and_then(|cause| cause.downcast_ref()).is_some_and(is_eof) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(bytes.into())
}

fn invalid_destination(cause: impl std::fmt::Display) -> ClientError {
    ClientError::Destination(cause.to_string())
}

/// The innermost source of an error; the outer ones only name hyper's layers.
fn cause_of(mut error: &(dyn Error + 'static)) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    // The source of an I/O error skips the error that it wraps.
    while let Some(wrapped) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        error = wrapped;
    }
    error.downcast_ref::<rustls::Error>().map_or_else(|| error.to_string(), shoal_tls::explain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_handshake_names_its_remedy() {
        let alert = rustls::Error::AlertReceived(rustls::AlertDescription::HandshakeFailure);
        assert!(cause_of(&io::Error::other(io::Error::other(alert))).contains("the server must offer TLS 1.3"));
    }
}

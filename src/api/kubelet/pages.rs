//! Serves one request to the kubelet port: credential, review, page.

use std::sync::Arc;
use std::time::Duration;

use http::header::{CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use tokio::sync::Semaphore;

use super::access::{ClientCredential, KubeletAccess, KubeletVerdict, NodeSubresource, is_valid_certificate};
use crate::credentials::authn::bearer;
use crate::gateway::NodeGateway;
use crate::handlers::node_proxy::content_type;
use crate::request::body::{self, Body};
use shoal_kube::status::{Reason, Status};
use shoal_mesh::identity::LiveIdentity;
use shoal_registry::query::percent_decode;
use shoal_world::clock::Clock;

/// Longest token or certificate that is reviewed.
const MAX_CREDENTIAL_BYTES: usize = 16 << 10;
/// Pages that are computed at once; more wait.
const MAX_READS: usize = 4;
/// Time until the response headers.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const PLAIN: &str = "text/plain; charset=utf-8";

/// The request path of the kubelet port.
pub struct KubeletPages {
    gateway: Arc<dyn NodeGateway>,
    access: Box<dyn KubeletAccess>,
    live: LiveIdentity,
    clock: Arc<dyn Clock>,
    reads: Semaphore,
}

impl KubeletPages {
    /// `gateway` reads the pages of this node.
    pub fn new(
        gateway: Arc<dyn NodeGateway>,
        access: Box<dyn KubeletAccess>,
        live: LiveIdentity,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { gateway, access, live, clock, reads: Semaphore::new(MAX_READS) }
    }

    /// `certificate` is the client's, in DER, and has passed the TLS handshake.
    pub async fn serve(&self, request: &Parts, certificate: Option<&[u8]>) -> Response<Body> {
        let path = percent_decode(request.uri.path(), false);
        let path = path.trim_matches('/');
        let late = |_| Err(Status::new(Reason::Timeout, format!("failed to read /{path}: timed out")));
        let read = tokio::time::timeout(READ_TIMEOUT, self.read(request, certificate, path));
        match read.await.unwrap_or_else(late) {
            Ok(page) => respond(StatusCode::OK, content_type(path), page),
            Err(status) => {
                let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
                respond(code, PLAIN, body::full(status.message + "\n"))
            }
        }
    }

    async fn read(&self, request: &Parts, certificate: Option<&[u8]>, path: &str) -> Result<Body, Status> {
        let unauthorized = || Status::new(Reason::Unauthorized, "Unauthorized");
        let credential = self.credential(request, certificate).ok_or_else(unauthorized)?;
        let page = NodeSubresource::of(path);
        match self.access.review(&credential, page).await? {
            KubeletVerdict::Allowed => {}
            KubeletVerdict::Unauthenticated => return Err(unauthorized()),
            KubeletVerdict::Forbidden { user } => {
                let names = page.names().join(" ");
                let message = format!("Forbidden (user={user}, verb=get, resource=nodes, subresource(s)=[{names}])");
                return Err(Status::new(Reason::Forbidden, message));
            }
        }
        if !matches!(request.method, Method::GET | Method::HEAD) {
            return Err(Status::new(Reason::MethodNotAllowed, "the kubelet port supports only read requests"));
        }
        // The gateway also has pages that are meant only for other nodes.
        if page == NodeSubresource::Proxy {
            return Err(Status::new(Reason::NotFound, "404 page not found"));
        }
        let _turn = self.reads.acquire().await;
        Ok(body::stream(self.gateway.read("", path).await?))
    }

    /// A connection can outlive its certificate, so each request checks it.
    fn credential(&self, request: &Parts, certificate: Option<&[u8]>) -> Option<ClientCredential> {
        let is_valid =
            |der: &&[u8]| der.len() <= MAX_CREDENTIAL_BYTES && is_valid_certificate(&self.live, der, self.clock.now());
        if let Some(der) = certificate.filter(is_valid) {
            return Some(ClientCredential::Certificate(der.to_vec()));
        }
        let token = bearer(&request.headers).filter(|token| (1..=MAX_CREDENTIAL_BYTES).contains(&token.len()))?;
        Some(ClientCredential::Token(token.to_owned()))
    }
}

fn respond(code: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

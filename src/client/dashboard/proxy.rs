//! The loopback server: handles log-in and log-out itself, and forwards pages, API requests and WebSockets to a node.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE, LOCATION, SET_COOKIE, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioIo, TokioTimer};
use kube::client::Body;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use super::logins::{BrowserSession, Logins, SESSION_LIFETIME};
use super::route::{self, ProxyRoute};
use super::upstream::{ApiNode, ApiUpstream};
use crate::client::resources::text;
use crate::client::warnings;
use crate::failure::Failure;
use crate::system::spawn_bounded;
use shoal_document::bounds::Limits;

/// Maximum number of HTTP connections. Further clients wait. WebSockets need a session and do not count.
const MAX_CONNECTIONS: usize = 256;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Response headers that concern the connection to the node, or the node's own origin.
const DROPPED_HEADERS: [&str; 5] =
    ["alt-svc", "keep-alive", "set-cookie", "strict-transport-security", "transfer-encoding"];

/// The server.
pub(super) struct LoopbackProxy {
    pub logins: Logins,
    pub upstream: ApiUpstream,
}

impl LoopbackProxy {
    /// Serves until the future is dropped.
    pub async fn serve(self: Arc<Self>, listener: TcpListener) {
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            };
            let _ = stream.set_nodelay(true);
            let proxy = Arc::clone(&self);
            let service = service_fn(move |request| {
                let proxy = Arc::clone(&proxy);
                async move {
                    let outcome = Box::pin(proxy.handle(request)).await;
                    Ok::<_, Infallible>(
                        outcome.unwrap_or_else(|failure| error(StatusCode::BAD_GATEWAY, failure.message())),
                    )
                }
            });
            // The timer enables hyper's timeout for the head of a request.
            let connection =
                http1::Builder::new().timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service);
            spawn_bounded(async move {
                let _ = connection.with_upgrades().await;
                drop(permit);
            });
        }
    }

    async fn handle(self: Arc<Self>, mut request: Request<Incoming>) -> Result<Response<Body>, Failure> {
        let upgrade = hyper::upgrade::on(&mut request);
        let (head, incoming) = request.into_parts();
        let route = match route::route(&head) {
            Ok(route) => route,
            Err((status, message)) => return Ok(error(status, message)),
        };
        let page_secret = route::page_secret(&head).unwrap_or_default();
        let session = route::cookie_values(&head.headers).iter().find_map(|value| self.logins.find(value, page_secret));
        let content = match (&route, &session) {
            (ProxyRoute::LogIn, _) | (ProxyRoute::Api, Some(_)) => match read_body(incoming).await {
                Ok(content) => content,
                Err(message) => return Ok(error(StatusCode::BAD_REQUEST, &message)),
            },
            _ => Bytes::new(),
        };
        match (&route, session) {
            (ProxyRoute::Home, _) => {
                Ok(Response::builder().status(StatusCode::FOUND).header(LOCATION, "/ui/").body(Body::empty())?)
            }
            (ProxyRoute::File(path), _) => {
                let (response, _) = self.upstream.send(&upstream_request(&head, &route, path, content)?).await?;
                Ok(downstream_response(response))
            }
            (ProxyRoute::LogIn, session) => self.log_in(&head, &content, session).await,
            (ProxyRoute::LogOut, session) => {
                session.iter().for_each(BrowserSession::revoke);
                with_cookie(json_response(StatusCode::OK, &json!({})), &head, "", Duration::ZERO)
            }
            (ProxyRoute::ReadSession, Some(_)) => self.describe_session().await,
            (ProxyRoute::ReadSession, None) => Ok(json_response(StatusCode::UNAUTHORIZED, &json!({ "methods": [] }))),
            (ProxyRoute::Api, Some(session)) => {
                let path = head.uri.path_and_query().map_or("", |path| path.as_str());
                let (mut response, node) = self.upstream.send(&upstream_request(&head, &route, path, content)?).await?;
                if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                    route::select_protocol(&head, response.headers_mut());
                    spawn_bounded(self.tunnel(upgrade, hyper::upgrade::on(&mut response), session, node));
                }
                Ok(downstream_response(response))
            }
            (ProxyRoute::Api, None) => {
                Ok(error(StatusCode::UNAUTHORIZED, "not logged in; open the link that `shoal dashboard` printed"))
            }
        }
    }

    async fn log_in(
        &self,
        head: &Parts,
        content: &[u8],
        existing: Option<BrowserSession>,
    ) -> Result<Response<Body>, Failure> {
        let code =
            serde_json::from_slice(content).map_or_else(|_| Default::default(), |fields: Value| text(&fields, "/code"));
        // A browser that is logged in may open a used link again, for example from its history.
        let Some(session) = self.logins.redeem(&code)?.or(existing) else {
            // Two clients know the code, and the first may have stolen it.
            if self.logins.revoke_by_code(&code) {
                warnings::print("a used link was opened in another browser; the session of that link is revoked");
            }
            let message =
                "This link is invalid or was already used. Open the latest link that `shoal dashboard` printed.";
            return Ok(error(StatusCode::UNAUTHORIZED, message));
        };
        // The code is used up, so the browser gets its secrets even if the cluster is unreachable now.
        let described = self.describe_session().await;
        let mut response = described.unwrap_or_else(|failure| error(StatusCode::BAD_GATEWAY, failure.message()));
        response
            .headers_mut()
            .insert(route::DASHBOARD_HEADER, HeaderValue::from_bytes(session.page_secret.as_bytes())?);
        with_cookie(response, head, &session.secret, SESSION_LIFETIME)
    }

    async fn describe_session(&self) -> Result<Response<Body>, Failure> {
        let Some(Value::Object(mut session)) = self.upstream.read_session().await? else {
            let message = "The cluster rejects the kubeconfig of `shoal dashboard`. It has expired or was revoked.";
            return Ok(json_response(StatusCode::UNAUTHORIZED, &json!({ "methods": [], "message": message })));
        };
        // "default" also stands for a kubeconfig without a namespace. A ServiceAccount's own is more useful then.
        let namespace = self.upstream.namespace();
        if namespace != "default" || session.get("namespace").is_none_or(Value::is_null) {
            session.insert("namespace".to_owned(), namespace.into());
        }
        session.insert("methods".to_owned(), json!([]));
        Ok(json_response(StatusCode::OK, &Value::Object(session)))
    }

    /// Copies a WebSocket's bytes until either side closes it, the session ends, or the node is replaced.
    async fn tunnel(
        self: Arc<Self>,
        browser: OnUpgrade,
        server: OnUpgrade,
        session: BrowserSession,
        node: Arc<ApiNode>,
    ) {
        let (Ok(browser), Ok(server)) = tokio::join!(browser, server) else { return };
        let mut browser = TokioIo::new(browser);
        let mut server = TokioIo::new(server);
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut browser, &mut server) => {}
            () = session.ended() => {}
            () = self.upstream.wait_until_replaced(&node) => {}
        }
    }
}

fn upstream_request(head: &Parts, route: &ProxyRoute, path: &str, content: Bytes) -> Result<Request<Bytes>, Failure> {
    let mut request = Request::builder().method(&head.method).uri(path).body(content)?;
    *request.headers_mut() = route::upstream_headers(head, route);
    Ok(request)
}

/// Discards the excess of a body that is too large, because a browser reads the response only after it has sent all.
async fn read_body(mut body: Incoming) -> Result<Bytes, String> {
    let limit = Limits::REQUEST.max_bytes;
    let read = async {
        let mut content = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| format!("failed to read the request body: {error}"))?;
            if let Some(data) = frame.data_ref().filter(|_| content.len() <= limit) {
                content.extend_from_slice(data);
            }
        }
        if content.len() > limit {
            Err(format!("Request entity too large: limit is {limit}"))
        } else {
            Ok(content.into())
        }
    };
    tokio::time::timeout(BODY_TIMEOUT, read).await.map_err(|_| "timed out reading the request body")?
}

fn downstream_response(mut response: Response<Body>) -> Response<Body> {
    for name in DROPPED_HEADERS {
        response.headers_mut().remove(name);
    }
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return response.map(|_| Body::empty());
    }
    response.headers_mut().remove(CONNECTION);
    response
}

/// The cookie cannot be `Secure`: not every browser accepts that attribute over HTTP on loopback.
fn with_cookie(
    mut response: Response<Body>,
    request: &Parts,
    value: &str,
    lifetime: Duration,
) -> Result<Response<Body>, Failure> {
    let name = route::cookie_name(&request.headers);
    let cookie = format!("{name}={value}; Path=/ui/; Max-Age={}; HttpOnly; SameSite=Strict", lifetime.as_secs());
    response.headers_mut().insert(SET_COOKIE, cookie.parse()?);
    Ok(response)
}

/// A Kubernetes `Status`, which the page displays like an error of the API.
fn error(status: StatusCode, message: &str) -> Response<Body> {
    let code = status.as_u16();
    json_response(
        status,
        &json!({ "kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code, "message": message }),
    )
}

fn json_response(status: StatusCode, content: &Value) -> Response<Body> {
    let mut response = Response::new(Body::from(content.to_string().into_bytes()));
    *response.status_mut() = status;
    for (name, value) in
        [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")]
    {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

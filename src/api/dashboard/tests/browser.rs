//! A client that sends what a browser would send.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::header::{HeaderName, SET_COOKIE};
use http::{HeaderMap, Request};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::io::DuplexStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::dashboard::serve;
use crate::request::body;
use crate::request::peer::Peer;
use crate::server::service::Service;
use crate::server::service::tests::{TestApi, TestResponse, read};
use shoal_world::task::spawn_bounded;

pub const SESSION: &str = "/ui/auth/session";
pub const CORE: &str = "/api/v1/namespaces/default";
pub const ACCOUNT: &str = "system:serviceaccount:default:default";

pub type ClientSocket = WebSocketStream<DuplexStream>;

#[derive(Clone)]
pub struct Browser {
    pub service: Arc<Service>,
    pub peer: Peer,
    headers: HeaderMap,
}

impl Browser {
    pub fn new(api: &TestApi) -> Self {
        Self { service: Arc::clone(&api.service), peer: Peer::default(), headers: HeaderMap::new() }
            .with("host", "ui.example")
            .with("origin", "https://ui.example")
            .with("user-agent", "Mozilla/5.0")
            .with("x-shoal-dashboard", "1")
    }

    /// Logs in as [`ACCOUNT`], with a token that is valid for a day.
    pub async fn log_in(api: &TestApi) -> Self {
        let browser = Self::new(api);
        let response = browser.send("POST", SESSION, json!({ "token": issue_token(api, 86_400).await })).await;
        browser.with_cookie_of(&response)
    }

    /// Replaces a header. An empty value removes it.
    pub fn with(&self, name: &'static str, value: &str) -> Self {
        let mut browser = self.clone();
        browser.headers.remove(name);
        if !value.is_empty() {
            browser.headers.insert(HeaderName::from_static(name), value.parse().unwrap());
        }
        browser
    }

    /// Takes the first cookie that `response` sets.
    pub fn with_cookie_of(&self, response: &TestResponse) -> Self {
        let cookie = response.headers.get(SET_COOKIE).unwrap_or_else(|| panic!("no cookie: {response:?}"));
        self.with("cookie", cookie.to_str().unwrap().split(';').next().unwrap())
    }

    pub fn cookie(&self) -> &str {
        self.headers["cookie"].to_str().unwrap()
    }

    pub async fn get(&self, path: &str) -> TestResponse {
        self.send("GET", path, Value::Null).await
    }

    pub async fn send(&self, method: &str, path: &str, sent: Value) -> TestResponse {
        let sent = if sent.is_null() { String::new() } else { sent.to_string() };
        let mut request = Request::builder().method(method).uri(path).body(body::full(sent)).unwrap();
        request.headers_mut().clone_from(&self.headers);
        request.headers_mut().insert("content-type", "application/json".parse().unwrap());
        read(serve(&self.service, request, &self.peer).await).await
    }

    /// Opens a WebSocket, or returns the status of the refusal.
    pub async fn connect(&self, path: &str) -> Result<ClientSocket, u16> {
        let (client, server) = tokio::io::duplex(64 << 10);
        let browser = self.clone();
        let handler = service_fn(move |request: Request<hyper::body::Incoming>| {
            let browser = browser.clone();
            let request = request.map(|_| body::empty());
            async move { Ok::<_, Infallible>(serve(&browser.service, request, &browser.peer).await) }
        });
        let connection = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(server), handler);
        spawn_bounded(connection.with_upgrades());
        let mut request = format!("ws://ui.example{path}").into_client_request().unwrap();
        request.headers_mut().extend(self.with("x-shoal-dashboard", "").headers);
        match tokio_tungstenite::client_async(request, client).await {
            Ok((socket, _)) => Ok(socket),
            Err(Error::Http(response)) => Err(response.status().as_u16()),
            Err(error) => panic!("{error}"),
        }
    }
}

/// Returns a token of [`ACCOUNT`].
pub async fn issue_token(api: &TestApi, seconds: u64) -> String {
    let request = json!({ "spec": { "expirationSeconds": seconds } });
    let issued = api.ok("POST", &format!("{CORE}/serviceaccounts/default/token"), request).await;
    issued["status"]["token"].as_str().unwrap().to_owned()
}

/// Starts an API on which [`ACCOUNT`] may do everything with ConfigMaps and pods in the namespace `default`.
pub async fn start_api() -> TestApi {
    let api = TestApi::start().await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let resources = ["configmaps", "pods", "pods/exec", "pods/log", "pods/proxy"];
    let rules = json!([{ "apiGroups": [""], "resources": resources, "verbs": ["*"] }]);
    api.ok("POST", &format!("{rbac}/roles"), json!({ "metadata": { "name": "ui" }, "rules": rules })).await;
    let binding = json!({
        "metadata": { "name": "ui" },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "ui" },
        "subjects": [{ "kind": "ServiceAccount", "name": "default", "namespace": "default" }],
    });
    api.ok("POST", &format!("{rbac}/rolebindings"), binding).await;
    api.look();
    api
}

/// Fires the timers of the next two seconds.
pub async fn skip_two_seconds() {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(2)).await;
    tokio::time::resume();
}

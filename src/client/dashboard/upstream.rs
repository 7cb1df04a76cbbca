//! Sends requests to one node with the kubeconfig's credentials, and fails over to another node if it stops responding.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::select_ok;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::route::{DASHBOARD_HEADER, SESSION_PATH};
use crate::client::resources::{items, text};
use crate::client::{self, warnings};
use crate::failure::Failure;

/// How often the node is probed while a request or WebSocket is open. A dead machine closes no connection.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long the node may take for a probe before the other nodes are probed too.
const SUSPECT_AFTER: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a probe reads the list of voters. Unlike the other probes, that request appears in the audit log.
const REFRESH_INTERVAL: Duration = Duration::from_mins(1);
const MAX_SESSION_BYTES: usize = 1 << 20;
/// Maximum number of other nodes that are remembered.
const MAX_ALTERNATIVES: usize = 16;
/// Only API servers have a certificate for this name. A worker's kubelet certificate also has its IP address.
const API_SERVER_NAME: &str = "kubernetes.default.svc";

/// The cluster, as the proxy reaches it.
pub(super) struct ApiUpstream {
    config: kube::Config,
    current: Mutex<Arc<ApiNode>>,
    /// The voters, as a node has listed them last.
    alternatives: Mutex<Vec<SocketAddr>>,
    refresh_due: Mutex<Instant>,
    probe_wanted: Notify,
    /// Held during a check, so that requests that fail together cause one fail-over.
    checking: tokio::sync::Mutex<()>,
}

/// The connections to one node.
pub(super) struct ApiNode {
    url: String,
    client: kube::Client,
    /// Cancelled when the proxy has failed over to another node.
    replaced: CancellationToken,
}

impl ApiUpstream {
    /// Connects to the kubeconfig's server. Also returns the name of the user.
    pub async fn connect(config: kube::Config) -> Result<(Self, String), Failure> {
        let node = Arc::new(ApiNode::new(config.clone())?);
        let url = &node.url;
        let probed =
            timeout(PROBE_TIMEOUT, node.read_session()).await.unwrap_or_else(|_| Err(Failure::new("no response")));
        let (status, session) = probed.map_err(|failure| client::connection_failure(failure, url))?;
        let user = text(&session, "/user/username");
        if status == StatusCode::UNAUTHORIZED {
            return Err(Failure::new(format!("{url} rejected the kubeconfig's credentials; they may have expired")));
        }
        if user.is_empty() {
            return Err(Failure::new(format!("{url} does not serve the dashboard ({status}): {}", cause(&session))));
        }
        let upstream = Self {
            config,
            current: Mutex::new(node),
            alternatives: Mutex::default(),
            refresh_due: Mutex::new(Instant::now()),
            probe_wanted: Notify::new(),
            checking: tokio::sync::Mutex::default(),
        };
        upstream.remember_alternatives(&session);
        Ok((upstream, user))
    }

    pub fn current_url(&self) -> String {
        self.current().url.clone()
    }

    /// The namespace of `--namespace` or of the kubeconfig.
    pub fn namespace(&self) -> &str {
        &self.config.default_namespace
    }

    /// Checks the node for as long as requests are open. Without a browser it sends nothing.
    pub async fn monitor(&self) {
        loop {
            self.probe_wanted.notified().await;
            self.check(&self.current()).await;
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Sends a request, and returns the response with the node that sent it.
    ///
    /// After a failure it sends the request once more, unless that could repeat a write.
    pub async fn send(&self, request: &Request<Bytes>) -> Result<(Response<Body>, Arc<ApiNode>), Failure> {
        let mut may_retry = true;
        loop {
            let node = self.current();
            let (failure, is_unsent) = tokio::select! {
                outcome = node.client.send(request.clone().map(Body::from)) => match outcome {
                    Ok(response) => return Ok((response, node)),
                    Err(error) => {
                        let is_unsent = is_connect_error(&error);
                        (Failure::from(error), is_unsent)
                    }
                },
                () = self.wait_until_replaced(&node) => (Failure::new("the node stopped responding"), false),
            };
            self.check(&node).await;
            if !is_unsent && !request.method().is_safe() {
                return Err(failure.context(&format!("no response from {}; the change may have been made", node.url)));
            }
            if !std::mem::take(&mut may_retry) {
                return Err(failure.context(&format!("failed to reach {}", node.url)));
            }
        }
    }

    /// Returns the node's description of the kubeconfig's user, or `None` if the node rejects the credentials.
    pub async fn read_session(&self) -> Result<Option<Value>, Failure> {
        let (response, node) = self.send(&session_request()?).await?;
        match read_json(response).await? {
            (StatusCode::OK, session) => {
                self.remember_alternatives(&session);
                Ok(Some(session))
            }
            (StatusCode::UNAUTHORIZED, _) => Ok(None),
            (status, _) => Err(Failure::new(format!("{} responded with {status}", node.url))),
        }
    }

    /// Has `node` probed until another node replaces it.
    pub async fn wait_until_replaced(&self, node: &ApiNode) {
        let request_probes = async {
            loop {
                self.probe_wanted.notify_one();
                sleep(PROBE_INTERVAL).await;
            }
        };
        let _: Option<Infallible> = node.replaced.run_until_cancelled(request_probes).await;
    }

    /// Replaces `node` if it fails a probe or is slow, and another node responds first.
    async fn check(&self, node: &Arc<ApiNode>) {
        let _checking = self.checking.lock().await;
        if node.replaced.is_cancelled() {
            return;
        }
        let failed = CancellationToken::new();
        let probe_own = async {
            let is_refresh_due = *self.refresh_due.lock() <= Instant::now();
            let outcome = if is_refresh_due { node.read_session().await } else { node.ping().await };
            let healthy = outcome.ok().filter(|(status, _)| !status.is_server_error());
            healthy.map(|(_, session)| (Arc::clone(node), session)).ok_or_else(|| failed.cancel())
        };
        let probe_others = async {
            let _ = timeout(SUSPECT_AFTER, failed.cancelled()).await;
            self.find_alternative(node).await.ok_or(())
        };
        let Ok(Ok(((winner, session), _))) =
            timeout(PROBE_TIMEOUT, select_ok([probe_own.boxed(), probe_others.boxed()])).await
        else {
            return;
        };
        self.remember_alternatives(&session);
        if !Arc::ptr_eq(&winner, node) {
            warnings::print(&format!("{} does not respond; now using {}", node.url, winner.url));
            *self.current.lock() = winner;
            node.replaced.cancel();
        }
    }

    /// Probes the kubeconfig's server and the voters, except `failed`, and returns the first that accepts the user.
    async fn find_alternative(&self, failed: &ApiNode) -> Option<(Arc<ApiNode>, Value)> {
        let addresses = self.alternatives.lock().clone();
        let voters = addresses.iter().filter_map(|address| {
            let mut config = self.config.clone();
            config.cluster_url = format!("https://{address}").parse().ok()?;
            config.tls_server_name = Some(API_SERVER_NAME.to_owned());
            Some(config)
        });
        let configs = voters.chain([self.config.clone()]).filter(|config| url_of(config) != failed.url);
        let probe = |config| async move {
            let node = ApiNode::new(config).map_err(drop)?;
            match node.read_session().await {
                Ok((StatusCode::OK, session)) => Ok((Arc::new(node), session)),
                _ => Err(()),
            }
        };
        let probes: Vec<_> = configs.map(|config| probe(config).boxed()).collect();
        if probes.is_empty() {
            return None;
        }
        select_ok(probes).await.ok().map(|(found, _)| found)
    }

    fn remember_alternatives(&self, session: &Value) {
        if session.is_null() {
            return;
        }
        *self.refresh_due.lock() = Instant::now() + REFRESH_INTERVAL;
        let addresses = items(session, "servers").iter().filter_map(|address| address.as_str()?.parse().ok());
        let addresses: Vec<_> = addresses.take(MAX_ALTERNATIVES).collect();
        // Without verification, the credentials must go only to the server that the user named.
        if !addresses.is_empty() && !self.config.accept_invalid_certs {
            *self.alternatives.lock() = addresses;
        }
    }

    fn current(&self) -> Arc<ApiNode> {
        Arc::clone(&self.current.lock())
    }
}

impl ApiNode {
    fn new(config: kube::Config) -> Result<Self, Failure> {
        Ok(Self { url: url_of(&config), client: config.try_into()?, replaced: CancellationToken::new() })
    }

    /// The node serves the page without its request filters.
    async fn ping(&self) -> Result<(StatusCode, Value), Failure> {
        read_json(self.client.send(Request::head("/ui/").body(Body::empty())?).await?).await
    }

    async fn read_session(&self) -> Result<(StatusCode, Value), Failure> {
        read_json(self.client.send(session_request()?.map(Body::from)).await?).await
    }
}

fn session_request() -> Result<Request<Bytes>, Failure> {
    Ok(Request::get(SESSION_PATH).header(DASHBOARD_HEADER, "1").body(Bytes::new())?)
}

/// A body that is not JSON, such as the error page of a load balancer, is returned as null.
async fn read_json(response: Response<Body>) -> Result<(StatusCode, Value), Failure> {
    let status = response.status();
    let body = Limited::new(response.into_body(), MAX_SESSION_BYTES).collect().await;
    let body = body.map_err(|error| Failure::new(error.to_string()))?.to_bytes();
    Ok((status, serde_json::from_slice(&body).unwrap_or(Value::Null)))
}

/// Explains a response to the session request that names no user.
fn cause(response: &Value) -> &str {
    let message = response.get("message").and_then(Value::as_str);
    let turned_off = message.filter(|message| message.contains("dashboard.enabled"));
    turned_off.unwrap_or("it needs Shoal 0.2.0 or later on all voters")
}

fn is_connect_error(error: &kube::Error) -> bool {
    let kube::Error::Service(cause) = error else { return false };
    cause.downcast_ref().is_some_and(hyper_util::client::legacy::Error::is_connect)
}

fn url_of(config: &kube::Config) -> String {
    config.cluster_url.to_string().trim_end_matches('/').to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_dashboard_that_is_turned_off_is_not_reported_as_an_old_release() {
        let message = "the dashboard is turned off; see the setting dashboard.enabled";
        assert_eq!(cause(&json!({ "message": message })), message);
        for old in [Value::Null, json!({ "message": "the server could not find the requested resource" })] {
            assert!(cause(&old).contains("0.2.0"), "{old}");
        }
    }
}

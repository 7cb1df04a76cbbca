//! The HTTPS transport of admission and conversion webhooks, with one cached client for each `clientConfig`.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue, USER_AGENT};
use http::{Request, Response, Uri};
use serde::Deserialize;

use crate::client::{
    ClientError, Destination, EndpointResolver, HttpsClient, ResolveError, ResponseLimits, ServerTrust, ServicePort,
    TlsSettings,
};
use shoal_registry::webhook_client::{CallLimits, ClientConfig, WebhookError, WebhookTarget, WebhookTransport};
use shoal_world::memory::ExpiringCache;

/// Maximum number of cached clients. The least recently used one is evicted, which closes its connections.
const MAX_CLIENTS: usize = 200;
/// An error quotes at most this many bytes of a response.
const MAX_QUOTED_BYTES: usize = 2048;

/// Calls webhooks over HTTPS.
pub struct HttpsTransport {
    resolver: Arc<EndpointResolver>,
    /// The key includes the path, so a webhook that hangs cannot use up the connections of another on the same server.
    clients: Arc<ExpiringCache<ClientConfig, Arc<CachedClient>>>,
}

struct CachedClient {
    https: HttpsClient,
    path: String,
}

/// The part of a `Status` response that an error quotes.
#[derive(Deserialize)]
struct StatusBody {
    kind: String,
    message: String,
}

impl HttpsTransport {
    pub fn new(resolver: Arc<EndpointResolver>) -> Self {
        Self { resolver, clients: ExpiringCache::new(MAX_CLIENTS) }
    }

    async fn call(&self, config: &ClientConfig, body: Bytes, limits: CallLimits) -> Result<Bytes, WebhookError> {
        let client = self.client(config)?;
        let seconds = limits.timeout.as_millis().div_ceil(1000);
        let request = Request::post(format!("{}?timeout={seconds}s", client.path))
            .header(CONTENT_TYPE, HeaderValue::from_static("application/json"))
            .header(ACCEPT, HeaderValue::from_static("application/json, */*"))
            .header(USER_AGENT, HeaderValue::from_static("kube-apiserver-admission"))
            .body(body)
            .map_err(unusable)?;
        let limits = ResponseLimits { timeout: limits.timeout, max_bytes: limits.max_response_bytes };
        let response = client.https.send(request, limits).await.map_err(|error| WebhookError::Call {
            url: format!("{}?timeout={seconds}s", config.target.url()),
            cause: match error {
                ClientError::Timeout(_) => "context deadline exceeded".to_owned(),
                error => error.to_string(),
            },
        })?;
        if response.status().is_success() { Ok(response.into_body()) } else { Err(http_error(&response)) }
    }

    fn client(&self, config: &ClientConfig) -> Result<Arc<CachedClient>, WebhookError> {
        if let Some(client) = self.clients.get(config) {
            return Ok(client);
        }
        // Parsing a CA bundle takes a while, so the cache is not locked here.
        let client = Arc::new(self.new_client(config)?);
        Ok(self.clients.get_or_insert(config.clone(), client))
    }

    fn new_client(&self, config: &ClientConfig) -> Result<CachedClient, WebhookError> {
        let url: Uri = config.target.url().parse().map_err(unusable)?;
        let path = merge_slashes(url.path());
        let destination = match &config.target {
            WebhookTarget::Url(_) => Destination::Url(url),
            WebhookTarget::Service { namespace, name, port, .. } => {
                Destination::Service { namespace: namespace.clone(), name: name.clone(), port: *port }
            }
        };
        let tls = TlsSettings { trust: ServerTrust::CaBundle(&config.ca_bundle), key_pair: None };
        let https = HttpsClient::new(Arc::clone(&self.resolver), destination, tls).map_err(unusable)?;
        Ok(CachedClient { https, path })
    }
}

impl WebhookTransport for HttpsTransport {
    fn post<'a>(
        &'a self,
        config: &'a ClientConfig,
        body: Bytes,
        limits: CallLimits,
    ) -> BoxFuture<'a, Result<Bytes, WebhookError>> {
        Box::pin(self.call(config, body, limits))
    }

    fn check(&self, config: &ClientConfig) -> Result<(), WebhookError> {
        self.client(config)?;
        let WebhookTarget::Service { namespace, name, port, .. } = &config.target else { return Ok(()) };
        match self.resolver.resolve(namespace, name, ServicePort::Number(*port)) {
            Ok(_) | Err(ResolveError::ExternalName { .. }) => Ok(()),
            Err(error) => Err(WebhookError::Call { url: config.target.url(), cause: error.to_string() }),
        }
    }
}

fn unusable(cause: impl std::fmt::Display) -> WebhookError {
    WebhookError::Config(cause.to_string())
}

/// Describes a response as client-go does (`apimachinery/pkg/api/errors`, `NewGenericServerResponse`).
fn http_error(response: &Response<Bytes>) -> WebhookError {
    let code = response.status().as_u16();
    let quoted = response.body().get(..MAX_QUOTED_BYTES).unwrap_or(response.body());
    let status = serde_json::from_slice::<StatusBody>(quoted).ok().filter(|status| status.kind == "Status");
    let quoted = String::from_utf8_lossy(quoted);
    let quoted = quoted.trim();
    let message = match (status, code) {
        (Some(status), _) => status.message,
        (None, 400) => "the server rejected our request for an unknown reason".to_owned(),
        (None, 401) => "the server has asked for the client to provide credentials".to_owned(),
        (None, 403) if !quoted.is_empty() => quoted.to_owned(),
        (None, 404) => "the server could not find the requested resource".to_owned(),
        (None, 405) => "the server does not allow this method on the requested resource".to_owned(),
        (None, 429) => "the server has received too many requests and has asked us to try again later".to_owned(),
        (None, 503) => "the server is currently unable to handle the request".to_owned(),
        (None, 500..) => format!("an error on the server ({quoted:?}) has prevented the request from succeeding"),
        (None, _) => format!("the server responded with the status code {code} but did not return more information"),
    };
    WebhookError::Http { code, message }
}

/// client-go merges repeated slashes too. envtest relies on it: its webhooks have URLs such as `https://HOST//mutate`.
fn merge_slashes(path: &str) -> String {
    let mut merged = String::new();
    for character in path.chars() {
        if character != '/' || !merged.ends_with('/') {
            merged.push(character);
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    #[test]
    fn webhook_path_has_no_repeated_slashes() {
        assert_eq!(["/", "//mutate", "/a///b/"].map(super::merge_slashes), ["/", "/mutate", "/a/b/"]);
    }
}

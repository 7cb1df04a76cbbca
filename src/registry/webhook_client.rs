//! Calls to admission and conversion webhooks.
//!
//! This crate opens no socket. The API server installs a [`WebhookTransport`] in the registry's [`WebhookClient`].

use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::{self, BoxFuture};
use serde_json::Value;

use shoal_kube::json::{at, text};

const DEFAULT_PORT: u16 = 443;

/// The address of a webhook.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WebhookTarget {
    /// An `https` URL without a query.
    Url(String),
    /// A port of a Service. The certificate must be for `NAME.NAMESPACE.svc`.
    Service { namespace: String, name: String, port: u16, path: String },
}

/// A parsed `clientConfig`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientConfig {
    pub target: WebhookTarget,
    /// PEM. If it is empty, the system trust store is used.
    pub ca_bundle: Vec<u8>,
}

/// Omits the CA bundle, which can be large.
impl Hash for ClientConfig {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.target.hash(state);
    }
}

/// The limits of one call.
#[derive(Debug, Clone, Copy)]
pub struct CallLimits {
    /// Covers everything up to the last byte of the response.
    pub timeout: Duration,
    pub max_response_bytes: usize,
}

/// Why a call returned no body. The messages have client-go's form, because clients match them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WebhookError {
    /// The `clientConfig` is unusable. Nothing was sent.
    #[error("{0}")]
    Config(String),
    /// No complete response arrived. The webhook may have processed the request.
    #[error("Post {url:?}: {cause}")]
    Call { url: String, cause: String },
    /// The response has a status code other than 2xx.
    #[error("{message}")]
    Http { code: u16, message: String },
}

/// Sends JSON to webhooks.
pub trait WebhookTransport: Send + Sync {
    /// Posts `body`, and returns the body of a 2xx response. Dropping the future cancels the call.
    fn post<'a>(
        &'a self,
        config: &'a ClientConfig,
        body: Bytes,
        limits: CallLimits,
    ) -> BoxFuture<'a, Result<Bytes, WebhookError>>;

    /// Fails if a call cannot even be sent: the configuration is unusable, or the Service has no ready endpoint.
    fn check(&self, _config: &ClientConfig) -> Result<(), WebhookError> {
        Ok(())
    }
}

/// A handle to the node's transport. Clones share it, also if they were made before it was installed.
#[derive(Clone, Default)]
pub struct WebhookClient(Arc<OnceLock<Arc<dyn WebhookTransport>>>);

impl WebhookClient {
    /// Sets the transport. Only the first call has an effect.
    pub fn install(&self, transport: Arc<dyn WebhookTransport>) {
        self.0.get_or_init(|| transport);
    }

    /// See [`WebhookTransport::check`].
    pub fn check(&self, config: &ClientConfig) -> Result<(), WebhookError> {
        self.0.get().map_or(Ok(()), |transport| transport.check(config))
    }

    /// See [`WebhookTransport::post`].
    pub fn post<'a>(
        &'a self,
        config: &'a ClientConfig,
        body: Bytes,
        limits: CallLimits,
    ) -> BoxFuture<'a, Result<Bytes, WebhookError>> {
        match self.0.get() {
            Some(transport) => transport.post(config, body, limits),
            None => Box::pin(future::ready(Err(WebhookError::Config("the API server has not started".into())))),
        }
    }
}

impl ClientConfig {
    /// Parses a `WebhookClientConfig`. Earlier releases may have stored one without validating it.
    pub fn parse(client_config: &Value) -> Result<Self, WebhookError> {
        let invalid = |why: &str| WebhookError::Config(format!("invalid clientConfig: {why}"));
        let ca_bundle =
            STANDARD.decode(text(client_config, "/caBundle")).map_err(|_| invalid("caBundle is not base64"))?;
        let service = at(client_config, "/service");
        let target = match (text(client_config, "/url"), service.is_object()) {
            ("", true) => WebhookTarget::Service {
                namespace: text(service, "/namespace").to_owned(),
                name: text(service, "/name").to_owned(),
                port: match at(service, "/port").as_i64() {
                    Some(port) => u16::try_from(port).map_err(|_| invalid("the port is out of range"))?,
                    None => DEFAULT_PORT,
                },
                path: text(service, "/path").to_owned(),
            },
            (url, false) if !url.is_empty() => WebhookTarget::Url(url.to_owned()),
            _ => return Err(invalid("exactly one of url or service is required")),
        };
        Ok(Self { target, ca_bundle })
    }
}

impl WebhookTarget {
    /// The URL, as errors show it.
    pub fn url(&self) -> String {
        match self {
            Self::Url(url) => url.clone(),
            Self::Service { namespace, name, port, path } => format!("https://{name}.{namespace}.svc:{port}{path}"),
        }
    }
}

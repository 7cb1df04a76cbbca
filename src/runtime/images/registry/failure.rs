//! Errors of registry requests, worded for pod events. They never contain credentials or the query of a URL.

use std::io;
use std::time::Duration;

use hyper_util::client::proxy::matcher::Matcher;
use reqwest::Url;

use super::settings::is_loopback;
use super::tls;
use crate::images::configuration::Unusable;

/// Why an endpoint did not deliver a manifest or a blob.
#[derive(Debug, thiserror::Error)]
pub(super) enum PullFailure {
    #[error("not found")]
    NotFound,
    #[error("pull access denied, repository does not exist or may require authorization: authorization failed{0}")]
    Denied(String),
    /// No connection was established.
    #[error("{0}")]
    Connect(String),
    /// The TLS handshake failed.
    #[error("{0}")]
    Tls(String),
    /// The server answered a TLS handshake with another protocol.
    #[error("{0}: the server did not respond with TLS; if it uses plain HTTP, add \"{0}\" to registries.insecure")]
    NotTls(String),
    /// The connection broke, or the response was not HTTP.
    #[error("{0}")]
    Transport(String),
    #[error("timed out: {host} stalled for {}s", .after.as_secs())]
    Stalled { host: String, after: Duration },
    /// An unexpected status, and the registry's explanation.
    #[error("the registry returned {0}{1}")]
    Status(reqwest::StatusCode, String),
    #[error("the registry returned {status}{explanation}; it allows the next request in {}s", .wait.as_secs().max(1))]
    RetryLater { status: reqwest::StatusCode, explanation: String, wait: Duration },
    /// A response that violates the protocol.
    #[error("{0}")]
    Protocol(String),
    #[error("the registry's response exceeds {0} bytes")]
    TooLong(u64),
    #[error("the content that the registry sent does not match its digest")]
    Damaged,
    #[error("the image cannot be used: {0}")]
    Unusable(#[from] Unusable),
    #[error("the image cannot be used: image indexes are nested too deeply")]
    Nested,
    /// The download could not be stored.
    #[error("{0}")]
    Disk(#[from] io::Error),
}

impl PullFailure {
    /// Describes a failed request to `url`.
    pub fn transport(error: reqwest::Error, url: &Url) -> Self {
        let host = authority(url);
        let is_connect = error.is_connect();
        let error = error.without_url();
        let causes =
            || std::iter::successors(Some(&error as &(dyn std::error::Error + 'static)), |error| cause(*error));
        match causes().find_map(|cause| cause.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::InvalidMessage(_)) => return Self::NotTls(host),
            Some(error) => return Self::Tls(format!("{host}: {}", tls::explain(error, &host))),
            None => {}
        }
        let root = causes().last().map_or_default(ToString::to_string);
        let route = proxy(url).map_or_default(|proxy| format!(" through the proxy {proxy} (see NO_PROXY)"));
        if is_connect {
            Self::Connect(format!("cannot connect to {host}{route}: {root}"))
        } else {
            Self::Transport(format!("invalid or incomplete response from {host}{route}: {root}"))
        }
    }

    /// Whether other credentials could succeed. Registries also answer 404 for a repository that the user may not see.
    pub fn depends_on_credentials(&self) -> bool {
        matches!(self, Self::Denied(_) | Self::NotFound | Self::RetryLater { .. })
    }
}

/// `host` or `host:port` of a URL.
pub(super) fn authority(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}

/// The next error of a chain. `io::Error::source` would skip the error that it wraps.
fn cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a (dyn std::error::Error + 'static)> {
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(inner) => Some(inner),
        None => error.source(),
    }
}

/// The proxy that the environment selects for `url`, without its credentials.
fn proxy(url: &Url) -> Option<String> {
    let uri = url.as_str().parse().ok().filter(|_| !is_loopback(&authority(url)))?;
    Some(Matcher::from_env().intercept(&uri)?.uri().authority()?.to_string())
}

//! Connects `instant-acme` to the node's HTTPS client, and exposes the parts of responses that the library drops.

#[cfg(feature = "fuzz")]
pub mod fuzz;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::RETRY_AFTER;
use http::{HeaderMap, Method, Request, Response, Uri};
use http_body_util::BodyExt as _;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Problem};
use parking_lot::Mutex;
use serde_json::{Map, Value};

use shoal_api::client::{
    ClientError, Destination, EndpointResolver, HttpsClient, ResponseLimits, ServerTrust, TlsSettings,
};
use shoal_model::{Timestamp, json_text};
use shoal_world::clock::Clock;

/// A chain of certificates has a few KiB.
const LIMITS: ResponseLimits = ResponseLimits { timeout: Duration::from_secs(20), max_bytes: 256 << 10 };
/// A directory may refer to other hosts. The connections are dropped when there are more than this.
const MAX_ORIGINS: usize = 8;
/// Also keeps the library from adding a huge value to the time, which panics.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(30 * 24 * 3600);
/// The library rejects renewal information without `Retry-After`.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(6 * 3600);

tokio::task_local! {
    /// One account serves concurrent calls, so each call has its own record.
    static LAST_RESPONSE: Cell<ResponseHead>;
}

/// The last response within [`observe`]; the default if the last request got none.
#[derive(Debug, Clone, Copy, Default)]
pub struct ResponseHead {
    pub status: u16,
    pub retry_after: Option<Duration>,
}

/// An HTTPS client for all URLs of one ACME server.
pub struct Transport {
    resolver: Arc<EndpointResolver>,
    /// PEM; empty for the system's trust store.
    ca_bundle: Vec<u8>,
    clock: Arc<dyn Clock>,
    clients: Mutex<BTreeMap<String, Arc<HttpsClient>>>,
}

/// Runs `call`, and returns the head of the last response that it received.
pub async fn observe<T>(call: impl Future<Output = T>) -> (T, ResponseHead) {
    LAST_RESPONSE.scope(Cell::default(), async { (call.await, LAST_RESPONSE.with(Cell::get)) }).await
}

impl Transport {
    pub fn new(resolver: Arc<EndpointResolver>, ca_bundle: Vec<u8>, clock: Arc<dyn Clock>) -> Self {
        Self { resolver, ca_bundle, clock, clients: Mutex::default() }
    }

    fn client(&self, url: &Uri) -> Result<Arc<HttpsClient>, ClientError> {
        let origin = format!("{:?} {:?}", url.scheme(), url.authority());
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(&origin) {
            return Ok(Arc::clone(client));
        }
        if clients.len() >= MAX_ORIGINS {
            clients.clear();
        }
        let tls = TlsSettings { trust: ServerTrust::CaBundle(&self.ca_bundle), key_pair: None };
        let client = Arc::new(HttpsClient::new(Arc::clone(&self.resolver), Destination::Url(url.clone()), tls)?);
        clients.insert(origin, Arc::clone(&client));
        Ok(client)
    }
}

impl HttpClient for Transport {
    fn request(&self, request: Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let client = self.client(request.uri());
        let clock = Arc::clone(&self.clock);
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let method = head.method.clone();
            note(ResponseHead::default());
            let exchange = async { client?.send(Request::from_parts(head, body.to_bytes()), LIMITS).await };
            let response = exchange.await.map_err(|error| Error::Other(error.into()))?;
            adapt(&method, response, clock.now())
        })
    }
}

/// Turns a response into one that the library handles.
fn adapt(method: &Method, response: Response<Bytes>, now: Timestamp) -> Result<BytesResponse, Error> {
    let (mut parts, body) = response.into_parts();
    let retry_after = retry_after(&parts.headers, now);
    note(ResponseHead { status: parts.status.as_u16(), retry_after });
    // The library ignores the status of the directory, and expects a problem document with every other error.
    let is_problem = || method == Method::POST && serde_json::from_slice::<Problem>(&body).is_ok();
    if !parts.status.is_success() && (parts.status.is_redirection() || !is_problem()) {
        return Err(Error::Other(format!("the server responded with {}", parts.status).into()));
    }
    if method == Method::GET && !has_valid_nonce_url(&body) {
        return Err(Error::Str("the response is not a JSON object, or its newNonce is not a URL"));
    }
    parts.headers.insert(RETRY_AFTER, retry_after.unwrap_or(DEFAULT_RETRY_AFTER).as_secs().into());
    Ok(BytesResponse { parts, body: Box::new(body) })
}

/// The library panics if the `newNonce` of a directory is not a URI.
fn has_valid_nonce_url(body: &[u8]) -> bool {
    let document = json_text::read::<Map<String, Value>>(body);
    document
        .is_ok_and(|fields| fields.get("newNonce").and_then(Value::as_str).is_none_or(|url| url.parse::<Uri>().is_ok()))
}

/// The header as a number of seconds or as a date (RFC 9110, section 10.2.3).
fn retry_after(headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let delay = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => (Timestamp(0) + httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?).since(now),
    };
    Some(delay.min(MAX_RETRY_AFTER))
}

fn note(head: ResponseHead) {
    let _ = LAST_RESPONSE.try_with(|last| last.set(head));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acme_directory_with_an_invalid_nonce_url_is_an_error() {
        let is_passed_on = |body: &'static str| adapt(&Method::GET, Response::new(body.into()), Timestamp(0)).is_ok();
        let bodies = [r#"{"newNonce":"https://ca.test/n"}"#, "{}", r#"{"newNonce":"a b"}"#, r#"["a b"]"#];
        assert_eq!(bodies.map(is_passed_on), [true, true, false, false]);
    }

    #[tokio::test]
    async fn acme_transport_reports_status_and_retry_after() {
        let now = Timestamp::parse("2026-11-20T00:00:00Z").unwrap();
        for (status, header, body, is_passed_on, seconds) in [
            (429, "120", r#"{"detail":"slow down"}"#, true, Some(120)),
            (503, "Fri, 20 Nov 2026 00:01:00 GMT", "<html>", false, Some(60)),
            (200, "18446744073709551615", "{}", true, Some(MAX_RETRY_AFTER.as_secs())),
            (302, "soon", "{}", false, None),
        ] {
            let response = Response::builder().status(status).header(RETRY_AFTER, header).body(body.into()).unwrap();
            let (result, head) = observe(async { adapt(&Method::POST, response, now) }).await;
            assert_eq!(result.is_ok(), is_passed_on, "{status}");
            assert_eq!((head.status, head.retry_after.map(|delay| delay.as_secs())), (status, seconds));
        }
    }
}

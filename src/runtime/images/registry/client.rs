//! HTTP requests to one repository with one set of credentials: redirects, authentication and retries.
//!
//! An `Authorization` header is sent only to the origin (scheme, host and port) that it was created for.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::header::{ACCEPT, AUTHORIZATION, DATE, HeaderMap, HeaderValue, LOCATION, RANGE, RETRY_AFTER};
use reqwest::{Method, Request, Response, StatusCode, Url};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::auth;
use super::failure::{PullFailure, authority};
use super::session::PullSession;
use super::settings::{Endpoint, Scheme};
use super::transfer::{STALL_TIMEOUT, body};
use crate::PullAuth;
use crate::images::digest::Digest;
use shoal_model::Backoff;

/// Maximum size of a token response or an error body.
pub(super) const MAX_MESSAGE_BYTES: u64 = 64 << 10;
/// Characters of a registry's error message that are reported.
const MAX_EXPLANATION_CHARS: usize = 300;
const MAX_REDIRECTS: usize = 10;
/// Maximum number of origins with a cached `Authorization` header.
const MAX_GRANTS: usize = 4;
/// Time limit for the response headers of a blob. A pull-through cache may fetch the blob first.
const BLOB_RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);
/// Retries of one request after 429 or a temporary server error.
const MAX_RETRIES: u32 = 4;
/// The delays before retries if there is no `Retry-After`. [`MAX_RETRIES`] limits them.
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::MAX);
/// Total time that one request waits for retries.
const MAX_RETRY_WAIT: Duration = Duration::from_secs(30);

/// A repository at one endpoint, and the credentials for it.
#[derive(shoal_model::ThreadSafe)]
pub(super) struct RegistryClient {
    pub session: Arc<PullSession>,
    pub endpoint: Endpoint,
    auth: Option<PullAuth>,
    /// Zero if another endpoint can be tried instead of waiting.
    max_retry_wait: Duration,
    plain_http: AtomicBool,
    /// Set when a request has used up its retries. The next ones are sent once, until one is answered.
    unavailable: AtomicBool,
    /// `Authorization` headers by origin.
    grants: Mutex<Vec<(String, HeaderValue)>>,
}

impl RegistryClient {
    pub fn new(session: &Arc<PullSession>, endpoint: &Endpoint, auth: Option<PullAuth>, is_last: bool) -> Self {
        Self {
            session: Arc::clone(session),
            endpoint: endpoint.clone(),
            auth,
            max_retry_wait: if is_last { MAX_RETRY_WAIT } else { Duration::ZERO },
            plain_http: AtomicBool::new(endpoint.scheme != Scheme::Https),
            unavailable: AtomicBool::new(false),
            grants: Mutex::default(),
        }
    }

    /// Requests `path` below the repository, from byte `offset` on. Some registries ignore the offset.
    pub async fn request(
        &self,
        method: Method,
        path: &str,
        accept: &'static str,
        offset: u64,
    ) -> Result<Response, PullFailure> {
        let mut headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
        if offset > 0 {
            headers.extend(HeaderValue::try_from(format!("bytes={offset}-")).map(|range| (RANGE, range)));
        }
        let plain_http = self.plain_http.load(Ordering::Relaxed);
        let result = self.authenticated(&method, path, &headers, plain_http).await;
        let may_use_tls = plain_http && self.endpoint.scheme == Scheme::HttpThenHttps && self.grants.lock().is_empty();
        // A TLS server answers plain HTTP with 400, an alert or a closed connection, or listens on port 443 only.
        let rejected = matches!(
            result,
            Err(PullFailure::Status(StatusCode::BAD_REQUEST, _) | PullFailure::Transport(_) | PullFailure::Connect(_))
        );
        if !(may_use_tls && rejected) {
            return result;
        }
        match self.authenticated(&method, path, &headers, false).await {
            Err(
                PullFailure::Connect(_)
                | PullFailure::NotTls(_)
                | PullFailure::Transport(_)
                | PullFailure::Stalled { .. },
            ) => result,
            over_tls => {
                self.plain_http.store(false, Ordering::Relaxed);
                over_tls
            }
        }
    }

    async fn authenticated(
        &self,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
        plain_http: bool,
    ) -> Result<Response, PullFailure> {
        let url = self.endpoint.url(plain_http, path);
        let url = url.ok_or_else(|| PullFailure::Protocol("the repository has no valid URL".to_owned()))?;
        let mut request = Request::new(method.clone(), url);
        request.headers_mut().clone_from(headers);
        // The endpoint and one redirect target may each send a challenge.
        let mut challengers = Vec::new();
        loop {
            let response = self.exchange(&request).await?;
            let challenger = origin(response.url());
            if response.status() != StatusCode::UNAUTHORIZED
                || challengers.contains(&challenger)
                || challengers.len() > 1
            {
                return self.checked(response).await;
            }
            let credentials = self.auth.as_ref().filter(|_| is_same_server(request.url(), response.url()));
            let grant = auth::authorize(self, &response, credentials).await?;
            let mut grants = self.grants.lock();
            grants.retain(|(known, _)| *known != challenger);
            grants.insert(0, (challenger.clone(), grant));
            grants.truncate(MAX_GRANTS);
            challengers.push(challenger);
        }
    }

    /// Sends a request, follows its redirects, and retries it while the server is temporarily unavailable.
    pub async fn exchange(&self, request: &Request) -> Result<Response, PullFailure> {
        let registries = &self.session.registries;
        let key = self.rate_limit_key();
        let mut budget = self.max_retry_wait;
        if let Some((wait, status)) = registries.suspension(&key) {
            let later = PullFailure::RetryLater { status, explanation: String::new(), wait };
            budget = budget.checked_sub(wait).ok_or(later)?;
            self.session.idle(sleep(wait)).await;
        }
        let mut retries = 0;
        loop {
            let response = self.follow(request).await?;
            let status = response.status();
            if !is_temporary(status) {
                self.unavailable.store(false, Ordering::Relaxed);
                return Ok(response);
            }
            let requested = retry_after(response.headers());
            if let Some(wait) = requested {
                registries.suspend(&key, wait, status);
            }
            let wait = requested.unwrap_or(RETRY.delay(retries));
            if retries == MAX_RETRIES || wait > budget || self.unavailable.load(Ordering::Relaxed) {
                self.unavailable.store(true, Ordering::Relaxed);
                let Some(wait) = requested else { return Ok(response) };
                return Err(PullFailure::RetryLater { status, explanation: self.explanation(response).await, wait });
            }
            drop(response);
            budget -= wait;
            retries += 1;
            self.session.idle(sleep(wait)).await;
        }
    }

    async fn follow(&self, request: &Request) -> Result<Response, PullFailure> {
        let is_blob = request.url().path().contains("/blobs/sha256:");
        let limit = if is_blob { BLOB_RESPONSE_TIMEOUT } else { STALL_TIMEOUT };
        let started = Instant::now();
        let mut url = request.url().clone();
        for _ in 0..=MAX_REDIRECTS {
            let http = self.session.http(&self.endpoint, &url).await?;
            let response = self.session.network(&url, started, limit, http.execute(self.hop(request, &url))).await?;
            if !matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308) {
                return Ok(response);
            }
            let location = response.headers().get(LOCATION).and_then(|location| location.to_str().ok());
            let next = location.and_then(|location| url.join(location).ok());
            let next = next.filter(|next| matches!(next.scheme(), "http" | "https"));
            url = next.ok_or_else(|| PullFailure::Protocol(format!("{} sent an invalid redirect", authority(&url))))?;
        }
        let host = authority(request.url());
        Err(PullFailure::Protocol(format!("too many redirects: {host} redirected more than {MAX_REDIRECTS} times")))
    }

    /// `request` for one step of a redirect chain. Its own credentials and body stay with its own server.
    fn hop(&self, request: &Request, url: &Url) -> Request {
        let mut hop = Request::new(request.method().clone(), url.clone());
        hop.headers_mut().clone_from(request.headers());
        if is_same_server(request.url(), url) {
            *hop.body_mut() = request.body().and_then(reqwest::Body::as_bytes).map(|body| body.to_vec().into());
        } else {
            hop.headers_mut().remove(AUTHORIZATION);
        }
        // Only requests to the repository have an `Accept` header; token requests must not carry an expired token.
        if request.headers().contains_key(ACCEPT) {
            let origin = origin(url);
            let grant = self.grants.lock().iter().find(|(known, _)| *known == origin).map(|(_, grant)| grant.clone());
            hop.headers_mut().extend(grant.map(|grant| (AUTHORIZATION, grant)));
        }
        hop
    }

    /// Turns an unsuccessful response into its error.
    pub async fn checked(&self, response: Response) -> Result<Response, PullFailure> {
        match response.status() {
            status if status.is_success() => Ok(response),
            StatusCode::NOT_FOUND => Err(PullFailure::NotFound),
            StatusCode::UNAUTHORIZED => Err(PullFailure::Denied(String::new())),
            StatusCode::FORBIDDEN => {
                Err(PullFailure::Denied(format!(" (403 Forbidden{})", self.explanation(response).await)))
            }
            status => Err(PullFailure::Status(status, self.explanation(response).await)),
        }
    }

    /// The message in a registry's error body, with a leading colon. Credentials that it repeats are removed.
    async fn explanation(&self, response: Response) -> String {
        #[derive(Deserialize)]
        struct Envelope {
            errors: Vec<Entry>,
        }
        #[derive(Deserialize)]
        struct Entry {
            message: String,
        }
        let bytes = body(&self.session, response, MAX_MESSAGE_BYTES).await.unwrap_or_default();
        let envelope = shoal_model::json_text::read::<Envelope>(&bytes).ok();
        let Some(entry) = envelope.and_then(|envelope| envelope.errors.into_iter().next()) else {
            return String::new();
        };
        let mut secrets: Vec<_> =
            self.auth.iter().flat_map(|auth| [auth::encoded(auth), auth.password.clone()]).collect();
        let grants = self.grants.lock();
        secrets.extend(grants.iter().filter_map(|(_, grant)| Some(grant.to_str().ok()?.split_once(' ')?.1.to_owned())));
        secrets.retain(|secret| !secret.is_empty());
        let message = secrets.iter().fold(entry.message, |message, secret| message.replace(secret, "<redacted>"));
        format!(": {}", message.chars().filter(|c| !c.is_control()).take(MAX_EXPLANATION_CHARS).collect::<String>())
    }

    /// Rate limits apply to an account, so a `Retry-After` does not affect pulls with other credentials.
    fn rate_limit_key(&self) -> String {
        let account = self.auth.as_ref().map(|auth| Digest::of(auth::encoded(auth).as_bytes()).hex());
        format!("{}/{} {}", self.endpoint.host, self.endpoint.repository, account.unwrap_or_default())
    }
}

fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

/// Whether `target` has the origin of `requested`, or is its upgrade from HTTP to HTTPS.
fn is_same_server(requested: &Url, target: &Url) -> bool {
    authority(requested) == authority(target) && (requested.scheme() == target.scheme() || target.scheme() == "https")
}

fn is_temporary(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502 | 503 | 504)
}

/// The delay in a `Retry-After` header. A date is compared with the server's own `Date`, since clocks may differ.
pub(super) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let now = httpdate::parse_http_date(headers.get(DATE)?.to_str().ok()?).ok()?;
    Some(httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default())
}

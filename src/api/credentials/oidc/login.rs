//! The client side of OIDC, for the dashboard: the authorization code flow with PKCE (RFC 7636), and refresh tokens.
//!
//! This module only obtains ID tokens. They are verified like every other bearer token.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::StatusCode;
use http::header::{ACCEPT, CONTENT_TYPE};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{Mutex, Semaphore};

use super::settings::OidcSettings;
use shoal_kube::json::text;
use shoal_model::Timestamp;
use shoal_model::json_text::{self, MAX_MESSAGE_VALUES};

/// The scopes that are requested by default, if the issuer supports them.
const DEFAULT_SCOPES: [&str; 4] = ["email", "profile", "groups", "offline_access"];
/// How long a discovery document is cached, and how long a failure to fetch it.
const DISCOVERY_TTL: Duration = Duration::from_hours(1);
const DISCOVERY_FAILURE_TTL: Duration = Duration::from_secs(10);
/// Concurrent code exchanges. A client needs no credentials to cause one.
pub const MAX_EXCHANGES: usize = 16;
/// How long a code exchange waits for one of the others to end.
const EXCHANGE_QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Why no tokens were obtained.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TokenExchangeError {
    /// The code or the refresh token will never work.
    #[error("{0}")]
    Rejected(String),
    /// A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
}

/// The tokens that an issuer returns.
#[derive(Deserialize)]
pub struct IssuedTokens {
    pub id_token: String,
    /// `None` if the issuer does not offer a renewal, or if the previous refresh token stays valid.
    pub refresh_token: Option<String>,
}

/// The values that bind the steps of one log-in together.
pub struct LoginAttempt {
    pub redirect_uri: String,
    pub state: String,
    pub nonce: String,
    /// PKCE's code verifier.
    pub verifier: String,
}

/// The client of one issuer.
pub struct LoginClient {
    /// The issuer's URL.
    pub issuer: String,
    client_id: String,
    secret_file: Option<PathBuf>,
    scopes: String,
    http: reqwest::Client,
    /// The last result, and when it expires.
    discovery: Mutex<Option<(Timestamp, Result<Arc<Discovery>, TokenExchangeError>)>>,
    exchanges: Semaphore,
}

#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    #[serde(default)]
    scopes_supported: Vec<String>,
}

impl LoginClient {
    /// `http` trusts the issuer's CA, has a timeout, and refuses plain HTTP.
    pub fn new(settings: &OidcSettings, http: reqwest::Client) -> Self {
        Self {
            issuer: settings.issuer.clone(),
            client_id: settings.client_id.clone(),
            secret_file: settings.client_secret_file.clone(),
            scopes: settings.login_scopes.clone(),
            http,
            discovery: Mutex::default(),
            exchanges: Semaphore::new(MAX_EXCHANGES),
        }
    }

    /// Returns the URL of the issuer's log-in page.
    pub async fn authorization_url(&self, login: &LoginAttempt, now: Timestamp) -> Result<String, TokenExchangeError> {
        let discovery = self.discover(now).await?;
        let mut scopes: Vec<&str> = self.scopes.split_whitespace().collect();
        if scopes.is_empty() {
            let is_supported = |scope: &&str| discovery.scopes_supported.iter().any(|supported| supported == scope);
            scopes.extend(DEFAULT_SCOPES.into_iter().filter(is_supported));
        }
        if !scopes.contains(&"openid") {
            scopes.insert(0, "openid");
        }
        let challenge = ring::digest::digest(&ring::digest::SHA256, login.verifier.as_bytes());
        let query = encode_form(&[
            ("response_type", "code"),
            ("client_id", &self.client_id),
            ("redirect_uri", &login.redirect_uri),
            ("scope", &scopes.join(" ")),
            ("state", &login.state),
            ("nonce", &login.nonce),
            ("code_challenge", &URL_SAFE_NO_PAD.encode(challenge)),
            ("code_challenge_method", "S256"),
        ]);
        let endpoint = &discovery.authorization_endpoint;
        Ok(format!("{endpoint}{}{query}", if endpoint.contains('?') { '&' } else { '?' }))
    }

    /// Exchanges an authorization code for tokens.
    pub async fn exchange_code(
        &self,
        login: &LoginAttempt,
        code: &str,
        now: Timestamp,
    ) -> Result<IssuedTokens, TokenExchangeError> {
        let busy = || TokenExchangeError::Unavailable("too many log-ins are in progress".to_owned());
        let permit = tokio::time::timeout(EXCHANGE_QUEUE_TIMEOUT, self.exchanges.acquire()).await;
        let _permit = permit.ok().and_then(Result::ok).ok_or_else(busy)?;
        let form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &login.redirect_uri),
            ("code_verifier", &login.verifier),
        ];
        self.request_tokens(form, now).await
    }

    /// Exchanges a refresh token for new tokens.
    pub async fn refresh(&self, refresh_token: &str, now: Timestamp) -> Result<IssuedTokens, TokenExchangeError> {
        self.request_tokens(vec![("grant_type", "refresh_token"), ("refresh_token", refresh_token)], now).await
    }

    async fn request_tokens<'a>(
        &'a self,
        mut form: Vec<(&'a str, &'a str)>,
        now: Timestamp,
    ) -> Result<IssuedTokens, TokenExchangeError> {
        let mut request = self.http.post(&self.discover(now).await?.token_endpoint);
        if let Some(path) = &self.secret_file {
            let secret = tokio::fs::read_to_string(path).await.map_err(|error| {
                TokenExchangeError::Unavailable(format!("failed to read authn.oidc.client_secret_files: {error}"))
            })?;
            // RFC 6749, 2.3.1: both parts are form-encoded first.
            request = request.basic_auth(percent_encode(&self.client_id), Some(percent_encode(secret.trim())));
        } else {
            form.push(("client_id", &self.client_id));
        }
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(encode_form(&form));
        let (code, body) = self.fetch(request).await?;
        if code.is_success() {
            let missing = |_| TokenExchangeError::Rejected("the issuer returned no ID token".to_owned());
            return serde_json::from_value(body).map_err(missing);
        }
        let cause = format!("{} {}", text(&body, "/error"), text(&body, "/error_description"));
        let message = format!("the issuer responded with status {}: {}", code.as_u16(), cause.trim());
        Err(if matches!(code.as_u16(), 400 | 401 | 403) {
            TokenExchangeError::Rejected(message)
        } else {
            TokenExchangeError::Unavailable(message)
        })
    }

    /// Concurrent callers wait for the same response.
    async fn discover(&self, now: Timestamp) -> Result<Arc<Discovery>, TokenExchangeError> {
        let mut cached = self.discovery.lock().await;
        if let Some((_, result)) = cached.as_ref().filter(|(expires, _)| now < *expires) {
            return result.clone();
        }
        let result = self.fetch_discovery().await;
        let ttl = if result.is_ok() { DISCOVERY_TTL } else { DISCOVERY_FAILURE_TTL };
        *cached = Some((now + ttl, result.clone()));
        result
    }

    async fn fetch_discovery(&self) -> Result<Arc<Discovery>, TokenExchangeError> {
        let url = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let invalid = |cause: String| TokenExchangeError::Unavailable(format!("failed to read {url}: {cause}"));
        let (code, body) = self.fetch(self.http.get(&url)).await?;
        if !code.is_success() {
            return Err(invalid(format!("status {}", code.as_u16())));
        }
        let discovery: Discovery = serde_json::from_value(body).map_err(|error| invalid(error.to_string()))?;
        if discovery.issuer != self.issuer {
            return Err(invalid(format!("it belongs to a different issuer: {:?}", discovery.issuer)));
        }
        if !discovery.authorization_endpoint.starts_with("https://") {
            return Err(invalid("its authorization_endpoint is not an https URL".to_owned()));
        }
        Ok(Arc::new(discovery))
    }

    /// The body is `null` if it is not JSON.
    async fn fetch(&self, request: reqwest::RequestBuilder) -> Result<(StatusCode, Value), TokenExchangeError> {
        let failed = |error: reqwest::Error| {
            let chain = std::iter::successors(Some(&error as &dyn std::error::Error), |error| (*error).source());
            let cause = chain.last().map_or_default(ToString::to_string);
            TokenExchangeError::Unavailable(format!("failed to reach the issuer {}: {cause}", self.issuer))
        };
        let mut response = request.header(ACCEPT, "application/json").send().await.map_err(failed)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_RESPONSE_BYTES {
                return Err(TokenExchangeError::Unavailable("the issuer's response is too large".to_owned()));
            }
        }
        Ok((response.status(), json_text::read_with_limit(&body, MAX_MESSAGE_VALUES).unwrap_or_default()))
    }
}

/// Encodes a query or a form.
pub fn encode_form(pairs: &[(&str, &str)]) -> String {
    pairs.iter().map(|(name, value)| format!("{name}={}", percent_encode(value))).collect::<Vec<_>>().join("&")
}

fn percent_encode(text: &str) -> String {
    text.bytes().fold(String::new(), |mut encoded, byte| {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            let _ = write!(encoded, "%{byte:02X}");
        }
        encoded
    })
}

//! Answers a registry's authentication challenge: Basic, or a Bearer token from its token server.

use base64::Engine as _;
use http_auth::{ChallengeParser, ChallengeRef};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use reqwest::{Method, Request, Response, Url};
use serde::Deserialize;

use super::client::{MAX_MESSAGE_BYTES, RegistryClient};
use super::failure::{PullFailure, authority};
use super::transfer::body;
use crate::PullAuth;

/// The `Authorization` header that answers the 401 `response`.
pub(super) async fn authorize(
    client: &RegistryClient,
    response: &Response,
    auth: Option<&PullAuth>,
) -> Result<HeaderValue, PullFailure> {
    let values = response.headers().get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    let challenges: Vec<_> = values.flat_map(|text| ChallengeParser::new(text).map_while(Result::ok)).collect();
    let find = |scheme: &str| challenges.iter().find(|challenge| challenge.scheme.eq_ignore_ascii_case(scheme));
    match (find("bearer"), find("basic"), auth) {
        (Some(challenge), ..) => {
            let request = token_request(challenge, response.url(), &client.endpoint.repository, auth)?;
            sensitive(format!("Bearer {}", token(client, request).await?))
        }
        (None, Some(_), Some(auth)) => basic(auth),
        _ => Err(PullFailure::Denied(String::new())),
    }
}

fn token_request(
    challenge: &ChallengeRef<'_>,
    registry: &Url,
    repository: &str,
    auth: Option<&PullAuth>,
) -> Result<Request, PullFailure> {
    let parameter = |name: &str| {
        let found = challenge.params.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.to_unescaped())
    };
    let realm = parameter("realm").and_then(|realm| realm.parse::<Url>().ok());
    let realm = realm.ok_or_else(|| PullFailure::Protocol("the Bearer challenge has no valid realm".to_owned()))?;
    if auth.is_some() && realm.scheme() != "https" && registry.scheme() == "https" {
        let server = authority(&realm);
        return Err(PullFailure::Protocol(format!("refusing to send credentials to {server} without TLS")));
    }
    let scopes = parameter("scope").unwrap_or_else(|| format!("repository:{repository}:pull"));
    let mut url = realm.clone();
    url.query_pairs_mut().extend_pairs(parameter("service").map(|service| ("service", service)));
    // An identity token is an OAuth 2 refresh token, and is sent as a form.
    if let Some(identity) = auth.filter(|auth| auth.username.is_empty()) {
        let form = [("grant_type", "refresh_token"), ("client_id", "shoal"), ("scope", &scopes)];
        url.query_pairs_mut().extend_pairs(form).append_pair("refresh_token", &identity.password);
        let mut request = Request::new(Method::POST, realm);
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        *request.body_mut() = Some(url.query().unwrap_or_default().to_owned().into());
        return Ok(request);
    }
    url.query_pairs_mut().extend_pairs(scopes.split_whitespace().map(|scope| ("scope", scope)));
    let mut request = Request::new(Method::GET, url);
    request.headers_mut().extend(auth.map(basic).transpose()?.map(|value| (AUTHORIZATION, value)));
    Ok(request)
}

async fn token(client: &RegistryClient, request: Request) -> Result<String, PullFailure> {
    #[derive(Default, Deserialize)]
    struct TokenResponse {
        token: Option<String>,
        access_token: Option<String>,
    }
    let server = authority(request.url());
    let response = client.checked(client.exchange(&request).await?).await?;
    let bytes = body(&client.session, response, MAX_MESSAGE_BYTES).await?;
    let response: TokenResponse = shoal_model::json_text::read(&bytes).unwrap_or_default();
    let token = response.token.filter(|token| !token.is_empty()).or(response.access_token);
    token.ok_or_else(|| PullFailure::Protocol(format!("the token server {server} sent no token")))
}

fn basic(auth: &PullAuth) -> Result<HeaderValue, PullFailure> {
    sensitive(format!("Basic {}", encoded(auth)))
}

/// `username:password` in base64.
pub(super) fn encoded(auth: &PullAuth) -> String {
    base64::engine::general_purpose::STANDARD.encode(format!("{}:{}", auth.username, auth.password))
}

fn sensitive(text: String) -> Result<HeaderValue, PullFailure> {
    let invalid = |_| PullFailure::Protocol("the token server sent an invalid token".to_owned());
    let mut value = HeaderValue::from_bytes(text.as_bytes()).map_err(invalid)?;
    value.set_sensitive(true);
    Ok(value)
}

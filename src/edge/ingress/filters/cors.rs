//! Cross-origin resource sharing.

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use crate::ingress::response::{self, Reply};
use shoal_route::filter::Cors;

/// Answers a preflight request. [`add_headers`] completes the response.
pub(super) fn preflight(cors: &Cors, head: &Parts) -> Option<Reply> {
    let origin = head.headers.get(ORIGIN);
    let is_browser = origin.is_some() && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
    if head.method != Method::OPTIONS || !(is_browser || cors.is_nginx) {
        return None;
    }
    let mut answer = response::empty(StatusCode::NO_CONTENT);
    if allowed_origin(cors, origin).is_some() {
        let lists = [
            (ACCESS_CONTROL_ALLOW_METHODS, &cors.methods, ACCESS_CONTROL_REQUEST_METHOD),
            (ACCESS_CONTROL_ALLOW_HEADERS, &cors.headers, ACCESS_CONTROL_REQUEST_HEADERS),
        ];
        for (name, allowed, requested) in lists {
            // Browsers do not accept `*` in a request with credentials.
            let echoes = !cors.is_nginx && allowed.iter().any(|one| one == "*");
            let value = if echoes { head.headers.get(requested).cloned() } else { joined(allowed) };
            answer.headers_mut().extend(value.map(|value| (name, value)));
        }
        answer.headers_mut().insert(ACCESS_CONTROL_MAX_AGE, cors.max_age_seconds.into());
    }
    Some(answer)
}

/// Sets the headers of any response. The route decides, so a backend's permission for another origin is removed.
pub(super) fn add_headers(cors: &Cors, origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
    let allowed = allowed_origin(cors, origin);
    if allowed.as_ref().is_none_or(|allowed| allowed != "*") {
        headers.append(VARY, HeaderValue::from_static("Origin"));
    }
    headers.remove(ACCESS_CONTROL_ALLOW_ORIGIN);
    headers.remove(ACCESS_CONTROL_ALLOW_CREDENTIALS);
    let Some(allowed) = allowed else { return };
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
    if cors.allows_credentials {
        headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    }
    if let Some(exposed) = joined(&cors.expose_headers) {
        headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
    }
    if let Some((methods, names)) = joined(&cors.methods).zip(joined(&cors.headers)).filter(|_| cors.is_nginx) {
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, names);
        headers.insert(ACCESS_CONTROL_MAX_AGE, cors.max_age_seconds.into());
    }
}

fn allowed_origin(cors: &Cors, origin: Option<&HeaderValue>) -> Option<HeaderValue> {
    if cors.is_nginx && cors.origins.iter().any(|allowed| allowed == "*") {
        return Some(HeaderValue::from_static("*"));
    }
    origin.filter(|origin| origin.to_str().is_ok_and(|origin| cors.allows(origin))).cloned()
}

fn joined(values: &[String]) -> Option<HeaderValue> {
    HeaderValue::from_bytes(values.join(", ").as_bytes()).ok().filter(|value| !value.is_empty())
}

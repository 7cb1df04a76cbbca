//! The parts of a request that can hold credentials, and are never recorded.

use std::borrow::Cow;

use super::rules::AuditAttributes;

/// Replaces a part of a URL.
const REDACTED: &str = "REDACTED";
/// Every join token begins with this.
const JOIN_TOKEN_PREFIX: &str = "shoal1.";
/// A query parameter is redacted if its name contains one of these. Proxied applications take credentials in the query.
const SECRET_PARAMETERS: [&str; 6] = ["token", "password", "secret", "signature", "credential", "key"];

/// Whether the request or its response can hold credentials. Its bodies and error messages are then not recorded.
///
/// That is true of Secrets, `TokenRequest`s and `TokenReview`s in any API group, and of every non-resource path, which
/// includes join tokens, backups and certificates below `/shoal/v1`.
pub fn has_credentials(request: &AuditAttributes<'_>) -> bool {
    request
        .target
        .is_none_or(|target| matches!(target.resource, "secrets" | "tokenreviews") || target.subresource == "token")
}

/// Whether a body of this `kind` can hold credentials, although it was sent to another resource.
pub fn is_credential_kind(kind: &str) -> bool {
    matches!(kind, "Secret" | "SecretList" | "List" | "TokenRequest" | "TokenReview")
}

/// Joins a path and a raw query, without join tokens and the values of parameters that look like credentials.
pub fn request_uri<'a>(path: &'a str, query: &str) -> Cow<'a, str> {
    let has_token = path.starts_with("/shoal") && path.contains(JOIN_TOKEN_PREFIX);
    let mut uri = Cow::Borrowed(path);
    if has_token {
        let segments = path.split('/').map(|part| if part.contains(JOIN_TOKEN_PREFIX) { REDACTED } else { part });
        uri = Cow::Owned(segments.collect::<Vec<_>>().join("/"));
    }
    if query.is_empty() {
        return uri;
    }
    let mut uri = uri.into_owned();
    for (index, parameter) in query.split('&').enumerate() {
        uri.push(if index == 0 { '?' } else { '&' });
        match parameter.split_once('=') {
            Some((name, _)) if is_secret_parameter(name) => uri.extend([name, "=", REDACTED]),
            _ => uri.push_str(parameter),
        }
    }
    Cow::Owned(uri)
}

fn is_secret_parameter(name: &str) -> bool {
    let contains = |word: &&str| name.as_bytes().windows(word.len()).any(|at| at.eq_ignore_ascii_case(word.as_bytes()));
    SECRET_PARAMETERS.iter().any(contains)
}

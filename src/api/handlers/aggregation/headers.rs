//! The headers of requests to extension API servers, which trust the user that `X-Remote-*` names.

use std::fmt::Write as _;

use bytes::Bytes;
use http::header::{
    ACCEPT, AUTHORIZATION, CONNECTION, EXPECT, HeaderMap, HeaderName, HeaderValue, SEC_WEBSOCKET_PROTOCOL, UPGRADE,
};
use http::{Method, Request};

use crate::request::headers::offered;
use shoal_registry::identity::{Identity, MASTERS};
use shoal_world::passing::HOP_BY_HOP;

const USER: HeaderName = HeaderName::from_static("x-remote-user");
const UID: HeaderName = HeaderName::from_static("x-remote-uid");
const GROUP: HeaderName = HeaderName::from_static("x-remote-group");
/// The prefix of a WebSocket subprotocol that carries a bearer token.
const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";
/// The user of availability checks and downloads, as in Kubernetes.
pub const AGGREGATOR_USER: &str = "system:kube-aggregator";

/// The client's headers without its credentials, its claims about a user, and the headers of its connection.
pub fn forwarded(client: &HeaderMap, is_upgrade: bool) -> HeaderMap {
    let of_connection = offered(client, &CONNECTION);
    let is_dropped = |name: &HeaderName| {
        let text = name.as_str();
        [AUTHORIZATION, CONNECTION, EXPECT, SEC_WEBSOCKET_PROTOCOL, UPGRADE].contains(name)
            || HOP_BY_HOP.contains(&text)
            || ["x-remote-", "impersonate-", "x-forwarded-"].iter().any(|prefix| text.starts_with(prefix))
            || of_connection.iter().any(|listed| listed.eq_ignore_ascii_case(text))
    };
    let kept = client.iter().filter(|(name, _)| !is_dropped(name));
    let mut headers: HeaderMap = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    if is_upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.extend(client.get(UPGRADE).map(|protocol| (UPGRADE, protocol.clone())));
        let mut protocols = offered(client, &SEC_WEBSOCKET_PROTOCOL);
        protocols.retain(|protocol| !protocol.starts_with(TOKEN_PROTOCOL));
        let protocols = HeaderValue::from_bytes(protocols.join(", ").as_bytes()).ok().filter(|value| !value.is_empty());
        headers.extend(protocols.map(|value| (SEC_WEBSOCKET_PROTOCOL, value)));
    }
    headers
}

/// Whether the client requests a protocol that can be tunnelled. Over `h2c` it could send requests with headers of its own.
pub fn requests_upgrade(client: &HeaderMap) -> bool {
    let protocols = offered(client, &UPGRADE);
    !protocols.is_empty() && !protocols.iter().any(|protocol| protocol.eq_ignore_ascii_case("h2c"))
}

/// Adds the headers that name `user`. Returns `None` if the server would not read exactly that user from them.
pub fn set_user(headers: &mut HeaderMap, user: &Identity) -> Option<()> {
    // HTTP strips the whitespace around a value, which would turn the group " admins" into "admins".
    let value = |text: &str| HeaderValue::from_bytes(text.as_bytes()).ok().filter(|_| text.trim_ascii() == text);
    headers.try_insert(USER, value(&user.user)?).ok()?;
    if !user.uid.is_empty() {
        headers.try_insert(UID, value(&user.uid)?).ok()?;
    }
    for group in user.each_group() {
        headers.try_append(GROUP, value(group)?).ok()?;
    }
    for (key, values) in &*user.extra {
        let name = HeaderName::try_from(format!("x-remote-extra-{}", escape(key))).ok()?;
        for text in values {
            headers.try_append(name.clone(), value(text)?).ok()?;
        }
    }
    Some(())
}

/// A request of the cluster itself. `system:masters` spares the server a SubjectAccessReview.
pub fn own_request(method: Method, path: &str, user: &str, accept: &str) -> Result<Request<Bytes>, String> {
    let request = Request::builder().method(method).uri(path).header(ACCEPT, accept);
    request.header(USER, user).header(GROUP, MASTERS).body(Bytes::new()).map_err(|error| error.to_string())
}

/// Percent-encodes a path segment or a header name. Upper case is encoded too, because header names lose it.
pub fn escape(text: &str) -> String {
    text.bytes().fold(String::new(), |mut escaped, byte| {
        if byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-._".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            let _ = write!(escaped, "%{byte:02X}");
        }
        escaped
    })
}

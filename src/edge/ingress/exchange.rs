//! A request between routing and forwarding, as filters see and change it.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use http::request::Parts;
use http::{HeaderValue, Uri};

use super::body::ForwardedBody;
use super::headers::{self, Client};
use super::materials::Materials;
use super::nginx;
use super::scope::VariableScope;
use shoal_route::rule::RequestView;

/// A request in progress.
pub(super) struct Exchange {
    /// What the backend will receive.
    pub head: Parts,
    /// Whether `head` has the forwarding headers. If not, they are added when the request is sent.
    pub has_forwarding: bool,
    pub body: ForwardedBody,
    pub client: Arc<Client>,
    /// Whether the client uses HTTP, and no proxy before this one states that it has terminated TLS.
    pub is_plain: bool,
    /// The validated host as the client sent it, possibly with a port.
    pub host: HeaderValue,
    /// The target as the client sent it.
    pub original: Uri,
    /// The Secrets of the configuration that routed the request.
    pub materials: Arc<Materials>,
    /// Held until the response ends.
    pub permits: Vec<Box<dyn Send>>,
    /// `Set-Cookie` values for the response, each with whether it is also sent with an error.
    pub cookies: Vec<(HeaderValue, bool)>,
    /// Set by the first call of [`Self::request_id`].
    pub id: OnceLock<HeaderValue>,
    /// The values that filters have set for templates.
    pub scope: Option<Box<VariableScope>>,
}

/// The head of a request, for the conditions of rules.
pub(super) struct HeadView<'a>(pub &'a Parts);

impl Exchange {
    /// Another request of the same client, for a mirror or an authentication service.
    pub fn copy(&self, head: Parts, body: ForwardedBody) -> Self {
        Self {
            original: head.uri.clone(),
            head,
            has_forwarding: self.has_forwarding,
            body,
            client: Arc::clone(&self.client),
            is_plain: self.is_plain,
            host: self.host.clone(),
            materials: Arc::clone(&self.materials),
            permits: Vec::new(),
            cookies: Vec::new(),
            id: self.id.clone(),
            scope: None,
        }
    }

    /// Adds the forwarding headers to `head`, for filters and rules that read or change them.
    pub fn add_forwarding(&mut self) {
        if !std::mem::replace(&mut self.has_forwarding, true) {
            headers::ForwardingHeaders { client: &self.client, host: &self.host }.add_to(&mut self.head.headers);
        }
    }

    /// The request's `X-Request-ID`, or else a random ID.
    pub fn request_id(&self) -> &str {
        let sent = || self.head.headers.get(nginx::REQUEST_ID).filter(|id| !id.is_empty()).cloned();
        self.id.get_or_init(|| sent().unwrap_or_else(nginx::new_request_id)).to_str().unwrap_or_default()
    }

    /// The host without its port.
    pub fn host_name(&self) -> &str {
        headers::host_name(&self.host).unwrap_or_default()
    }

    /// The path and query as the client sent them.
    pub fn request_uri(&self) -> &str {
        self.original
            .path_and_query()
            .map(http::uri::PathAndQuery::as_str)
            .filter(|uri| uri.starts_with('/'))
            .unwrap_or("/")
    }

    /// The URL that the client requested.
    pub fn url(&self) -> String {
        format!("{}://{}{}", self.client.scheme(), self.host.to_str().unwrap_or_default(), self.request_uri())
    }
}

impl RequestView for HeadView<'_> {
    fn method(&self) -> &str {
        self.0.method.as_str()
    }

    fn query(&self) -> &str {
        self.0.uri.query().unwrap_or_default()
    }

    fn header(&self, name: &str, separator: &str) -> Option<Cow<'_, [u8]>> {
        // HTTP/2 and HTTP/3 have no `Host` header.
        if let Some(authority) = self.0.uri.authority().filter(|_| name == "host") {
            return Some(authority.as_str().as_bytes().into());
        }
        let mut values = self.0.headers.get_all(name).iter().map(HeaderValue::as_bytes);
        let first = Cow::from(values.next()?);
        Some(values.fold(first, |all, value| [&all, separator.as_bytes(), value].concat().into()))
    }
}

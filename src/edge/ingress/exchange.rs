//! A request between routing and forwarding, as filters see and change it.

use std::borrow::Cow;
use std::sync::Arc;

use http::request::Parts;
use http::{HeaderValue, Uri};

use super::body::ForwardedBody;
use super::headers::{self, Client};
use super::materials::Materials;
use shoal_route::rule::RequestView;
use shoal_route::template::{Template, Variable, append_escaped};

/// A request in progress.
pub(super) struct Exchange {
    /// What the backend will receive.
    pub head: Parts,
    pub body: ForwardedBody,
    pub client: Arc<Client>,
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
}

/// The head of a request, for the conditions of rules.
pub(super) struct HeadView<'a>(pub &'a Parts);

impl Exchange {
    /// Another request of the same client, for a mirror or an authentication service.
    pub fn copy(&self, head: Parts, body: ForwardedBody) -> Self {
        Self {
            original: head.uri.clone(),
            head,
            body,
            client: Arc::clone(&self.client),
            host: self.host.clone(),
            materials: Arc::clone(&self.materials),
            permits: Vec::new(),
            cookies: Vec::new(),
        }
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

    /// Expands a template that has no groups.
    pub fn expand(&self, template: &Template) -> String {
        template.expand(|variable, text| self.append(variable, text))
    }

    /// Appends the value of a variable. The HTTP parser has rejected control characters and spaces in all of them.
    pub fn append(&self, variable: Variable, text: &mut String) {
        text.push_str(match variable {
            Variable::Group(_) => "",
            Variable::Host => self.host_name(),
            Variable::HostWithPort => self.host.to_str().unwrap_or_default(),
            Variable::Scheme => self.client.scheme(),
            Variable::RequestUri => self.request_uri(),
            Variable::EscapedRequestUri => {
                return append_escaped(text, self.request_uri().bytes(), b"");
            }
            Variable::Path => self.request_uri().split('?').next().unwrap_or_default(),
            Variable::Query => self.original.query().unwrap_or_default(),
            Variable::QueryMark => self.original.query().map_or("", |_| "?"),
            Variable::ClientAddress => self.client.address.to_str().unwrap_or_default(),
            Variable::Port => self.client.port.to_str().unwrap_or_default(),
            Variable::Method => self.head.method.as_str(),
        });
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

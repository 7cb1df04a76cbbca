//! The request that a handler receives.

use http::{HeaderMap, Method};

use super::body::Body;
use super::peer::Peer;
use shoal_registry::Caller;
use shoal_registry::audit::AuditRecord;
use shoal_registry::query::Query;

/// A request that has passed all filters. Its body has not been read.
pub struct Incoming {
    /// The HTTP method.
    pub method: Method,
    /// `RequestInfo::path`. A handler must not decode a non-resource path again.
    pub path: String,
    /// The query, not decoded.
    pub raw_query: String,
    /// The decoded query.
    pub query: Query,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Body,
    /// The acting user and the causal ID.
    pub caller: Caller,
    /// The audit record. It ends when its last clone is dropped, so a session holds one.
    pub audit: AuditRecord,
    /// The other end of the connection.
    pub peer: Peer,
    /// `None` if the connection cannot be upgraded.
    pub upgrade: Option<hyper::upgrade::OnUpgrade>,
}

impl Incoming {
    /// Whether the method is GET or HEAD.
    pub fn is_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD)
    }
}

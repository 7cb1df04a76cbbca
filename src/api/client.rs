//! Outgoing HTTPS to the servers that extend the API, such as webhooks and aggregated API servers.
//!
//! - `endpoints` finds the ready endpoints of a Service.
//! - `dial` opens the TCP connections.
//! - `tls` builds the TLS configuration from a CA bundle and a client certificate.
//! - `https` is the client, with its connection pool and limits.

mod dial;
mod endpoints;
mod https;
#[cfg(test)]
mod tests;
mod tls;

pub use self::dial::connect_endpoint;
pub use self::endpoints::{EndpointResolver, MissingEndpoints, ReadyEndpoint, ResolveError, ServicePort};
pub use self::https::{ClientError, Destination, HttpsClient, ResponseLimits};
pub use self::tls::{ClientKeyPair, ServerTrust, TlsError, TlsSettings};

//! The backend connections that belong to one client's connection.
//!
//! NTLM and Negotiate authenticate a connection instead of a request, so a proxy must not share it between clients
//! (RFC 4559, section 6). As in Traefik, all further requests of that client to the endpoint use its own connections.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::task::{Context, Poll};

use http::header::{AUTHORIZATION, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;

use super::http1::fields;
use super::http1::wire::BufferedStream;

/// The authentication schemes whose state is in the connection.
const SCHEMES: [&str; 4] = ["NTLM", "Negotiate", "Nego2", "Kerberos"];
/// Maximum number of idle backend connections of one client connection. A further one replaces the oldest.
const MAX_IDLE: usize = 16;

/// The idle connections, the most recently used last. Dropping this closes them.
#[derive(Default)]
pub struct BoundConnections(Mutex<Vec<(Binding, Option<BufferedStream>)>>);

/// The two ends of a bound connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Binding {
    /// A trusted proxy can send the requests of several clients over one connection.
    pub client: IpAddr,
    pub endpoint: SocketAddr,
    /// The ID of the TLS client, or 0.
    pub tls_id: u64,
}

impl BoundConnections {
    /// `None` if nothing is bound, and `Some(None)` if the bound connections are busy or closed.
    #[expect(clippy::option_option, reason = "both levels are needed under one lock")]
    pub fn take(&self, binding: Binding) -> Option<Option<BufferedStream>> {
        let mut all = self.0.lock();
        let mut slots = all.iter_mut().rev().filter(|(known, _)| *known == binding).peekable();
        slots.peek()?;
        Some(slots.find_map(|(_, slot)| slot.take().and_then(|mut wire| wire.is_quiet().then_some(wire))))
    }

    /// Records `binding`, and keeps its connection if there is one.
    pub fn put(&self, binding: Binding, wire: Option<BufferedStream>) {
        let mut all = self.0.lock();
        all.retain(|(known, slot)| *known != binding || slot.is_some());
        if all.len() >= MAX_IDLE {
            all.remove(0);
        }
        all.push((binding, wire));
    }

    /// The endpoint among `endpoints` at which `client` has logged in, or is logging in.
    pub fn endpoint(&self, client: IpAddr, endpoints: &[SocketAddr]) -> Option<SocketAddr> {
        let all = self.0.lock();
        let own = all.iter().rev().filter(|(binding, _)| binding.client == client);
        own.map(|(binding, _)| binding.endpoint).find(|endpoint| endpoints.contains(endpoint))
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Ready if an endpoint has closed an idle connection, which ends the client's login.
    pub fn poll_closed(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut all = self.0.lock();
        let mut idle = all.iter_mut().filter_map(|(_, slot)| slot.as_mut());
        if idle.any(|wire| wire.poll_receive(context).is_ready()) { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl fmt::Debug for BoundConnections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BoundConnections")
    }
}

/// Whether the headers of a request or a response use a scheme that authenticates the connection.
pub fn authenticates_connection(headers: &HeaderMap) -> bool {
    let names = [AUTHORIZATION, PROXY_AUTHORIZATION, WWW_AUTHENTICATE, PROXY_AUTHENTICATE];
    // Most messages have none of these headers, and a scan of the names costs less than four lookups.
    headers.iter().any(|(name, value)| names.contains(name) && SCHEMES.iter().any(|scheme| has_scheme(value, scheme)))
}

/// Whether credentials or a list of challenges name an authentication scheme.
pub fn has_scheme(value: &HeaderValue, scheme: &str) -> bool {
    let mut words = fields::elements(value).filter_map(|element| element.split(u8::is_ascii_whitespace).next());
    words.any(|word| word.eq_ignore_ascii_case(scheme.as_bytes()))
}

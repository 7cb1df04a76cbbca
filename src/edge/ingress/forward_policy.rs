//! The defaults and limits of a rule's forwarding policy: timeouts, retries and the affinity cookie.

use std::net::SocketAddr;
use std::time::Duration;

use http::request::Parts;
use tokio::time::Instant;

use super::exchange::HeadView;
use shoal_route::rule::{CookieAffinity, ForwardPolicy, RequestView as _, cookie};

/// How long an endpoint may take for the response headers by default. After a request body it has twice as long.
const RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum number of retries that a rule can request.
pub(super) const MAX_RETRIES: u32 = 10;
pub(super) static DEFAULT_POLICY: ForwardPolicy = ForwardPolicy {
    connect_timeout: None,
    read_timeout: None,
    send_timeout: None,
    request_timeout: None,
    attempt_timeout: None,
    max_body: None,
    retry: None,
    affinity: None,
    keeps_original_url: false,
    has_nginx_defaults: false,
    buffers_request: None,
};

/// How long an attempt may last without progress of the request body, of which `received` bytes have arrived.
pub(super) fn silence_limit(policy: &ForwardPolicy, received: u64, is_sent: bool) -> Option<Duration> {
    let has_deadline = policy.request_timeout.is_some() || policy.attempt_timeout.is_some();
    let default = (!has_deadline).then_some(RESPONSE_TIMEOUT * if received > 0 { 2 } else { 1 });
    policy.send_timeout.filter(|_| !is_sent).or(policy.read_timeout).or(default)
}

/// Zero means no deadline.
pub(super) fn deadline_after(timeout: Option<Duration>) -> Option<Instant> {
    timeout.filter(|timeout| !timeout.is_zero()).and_then(|timeout| Instant::now().checked_add(timeout))
}

/// The endpoint that the affinity cookie of a request names.
pub(super) fn pinned(affinity: &CookieAffinity, head: &Parts, endpoints: &[SocketAddr]) -> Option<SocketAddr> {
    let view = HeadView(head);
    let header = view.header("cookie", "; ")?;
    let value = cookie(&header, &affinity.name)?;
    endpoints.iter().copied().find(|endpoint| cookie_value(*endpoint).as_bytes() == value)
}

/// The same on every node, and not readable as an address.
pub(super) fn cookie_value(endpoint: SocketAddr) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, endpoint.to_string().as_bytes());
    digest.as_ref().iter().take(12).map(|byte| format!("{byte:02x}")).collect()
}

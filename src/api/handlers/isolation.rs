//! Separates content that pods, nodes and extension API servers write from the dashboard, which has the same origin.
//!
//! The other server never receives or sets the dashboard's cookies, and its pages run in a sandbox with an opaque origin.
//!
//! Most web UIs do not work in a sandbox, so requests through `kubectl proxy` are exempt. That is safe because
//! `kubectl proxy` has its own origin and adds credentials to every request, and the dashboard ignores the cookie of a
//! request with credentials.
//!
//! If the dashboard is turned off, no page is sandboxed. The cookies are still removed, because it may be turned on again.

use http::header::{CONTENT_SECURITY_POLICY, HeaderValue};
use http::{HeaderMap, Response};

use crate::request::body::Body;
use crate::request::cookies;
use crate::request::incoming::Incoming;

/// Everything but `allow-same-origin`.
const SANDBOX: &str = "sandbox allow-downloads allow-forms allow-modals allow-popups allow-scripts";

/// The treatment of one response from another server.
#[derive(Clone, Copy)]
pub struct Isolation {
    is_sandboxed: bool,
}

impl Isolation {
    /// Removes the dashboard's cookies from a request that is about to be proxied.
    pub fn prepare(incoming: &mut Incoming, is_dashboard_enabled: bool) -> Self {
        cookies::remove_from_request(&mut incoming.headers);
        let is_exempt = !incoming.caller.identity.is_unknown() && is_from_kubectl_proxy(&incoming.headers);
        Self { is_sandboxed: is_dashboard_enabled && !is_exempt }
    }

    /// Adds the sandbox to the response.
    pub fn apply(self, mut response: Response<Body>) -> Response<Body> {
        let headers = response.headers_mut();
        cookies::remove_from_response(headers);
        // This header would let a service worker intercept the requests of the whole origin.
        headers.remove("service-worker-allowed");
        if self.is_sandboxed {
            // A browser enforces every policy of a response, so the other server's own cannot weaken this one.
            headers.append(CONTENT_SECURITY_POLICY, HeaderValue::from_static(SANDBOX));
        }
        response
    }
}

/// `kubectl proxy` adds only `X-Forwarded-For`. An Ingress adds the other headers too, and a page cannot add any to a
/// navigation.
fn is_from_kubectl_proxy(headers: &HeaderMap) -> bool {
    let of_ingress = ["x-forwarded-proto", "x-forwarded-host", "forwarded"];
    headers.contains_key("x-forwarded-for") && !of_ingress.iter().any(|name| headers.contains_key(*name))
}

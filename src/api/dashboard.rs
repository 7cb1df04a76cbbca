//! The dashboard's server side: the paths below `/ui`. `docs/internals/dashboard.md` describes the protocol.
//!
//! It sits between the listeners and [`Service::call`], and has no permissions of its own. It replaces the session
//! cookie by the user's bearer token, and the request then passes the same filters as any other.
//!
//! - `bundle` and `pages` serve the static files.
//! - `origin` rejects requests from other sites.
//! - `login` finds the credentials of a request, and `renewal` refreshes ID tokens.
//! - `session` and `oidc` serve `/ui/auth`, `forward` serves `/ui/api`, and `stream` serves `/ui/stream`.

mod bundle;
mod forward;
mod login;
mod oidc;
mod origin;
mod pages;
mod renewal;
mod session;
mod stream;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures::future::BoxFuture;
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Method, Request, Response};

pub use self::bundle::{BundleFile, install_bundle, installed_bundle};
use self::pages::PlainFiles;
use crate::codec::answer;
use crate::codec::negotiate::Encoding;
use crate::request::body::{self, Body};
use crate::request::peer::Peer;
use crate::request::route::restore_host;
use crate::server::service::Service;
use shoal_kube::status::{Reason, Status};

/// The policy of every response that is not a page.
const DATA_POLICY: &str = "sandbox; default-src 'none'; frame-ancestors 'none'";
const DISABLED: &str = "the dashboard is turned off; see the setting dashboard.enabled";

/// Belongs to the installed bundle, which a process sets once.
static PLAIN_FILES: PlainFiles = PlainFiles::empty();

/// Whether `path` belongs to the dashboard.
pub fn is_dashboard_path(path: &str) -> bool {
    path == "/ui" || path.starts_with("/ui/")
}

/// Serves a request for a path of the dashboard.
pub fn serve<'a>(
    service: &'a Arc<Service>,
    mut request: Request<Body>,
    peer: &'a Peer,
) -> BoxFuture<'a, Response<Body>> {
    Box::pin(async move {
        restore_host(&mut request);
        let is_head = request.method() == Method::HEAD;
        let result = match request.uri().path() {
            _ if !service.is_dashboard_enabled() && pages::is_navigation(&request) => Ok(pages::not_found(DISABLED)),
            _ if !service.is_dashboard_enabled() => Err(Status::new(Reason::NotFound, DISABLED)),
            "/ui/stream" => stream::serve(service, request, peer).await,
            "/ui/auth/session" => session::serve(service, request, peer).await,
            "/ui/auth/oidc" => oidc::start(service, request, peer).await,
            oidc::CALLBACK_PATH => oidc::finish(service, request, peer).await,
            path if path.starts_with("/ui/auth/") => Err(Status::no_such_path()),
            path if path.starts_with("/ui/api/") => forward::serve(service, request, peer).await,
            _ => return pages::serve(installed_bundle(), &PLAIN_FILES, &request),
        };
        let mut response = result.unwrap_or_else(|status| answer::failure(&status, Encoding::Json));
        let headers = response.headers_mut();
        headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(DATA_POLICY));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if is_head {
            *response.body_mut() = body::empty();
        }
        response
    })
}

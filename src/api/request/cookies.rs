//! The dashboard's cookies. Their `__Host-` prefix prevents another host of the same domain from setting them.

use std::time::Duration;

use http::HeaderMap;
use http::header::{COOKIE, HeaderValue, SET_COOKIE};

/// The common prefix of the cookies' names.
const PREFIX: &str = "__Host-shoal-";

/// Identifies a session.
pub const SESSION_COOKIE: DashboardCookie = DashboardCookie { name: "__Host-shoal-session", same_site: "Strict" };
/// Holds an OIDC log-in in progress. It is `Lax` because the browser returns from the issuer's site.
pub const LOGIN_COOKIE: DashboardCookie = DashboardCookie { name: "__Host-shoal-login", same_site: "Lax" };

/// The name and the attributes of a cookie.
#[derive(Clone, Copy)]
pub struct DashboardCookie {
    name: &'static str,
    same_site: &'static str,
}

impl DashboardCookie {
    /// Returns the cookie's value in a request.
    pub fn get(self, headers: &HeaderMap) -> Option<&str> {
        // Other cookies in the same header need not be ASCII.
        let texts = headers.get_all(COOKIE).iter().flat_map(pairs).filter_map(|pair| str::from_utf8(pair).ok());
        texts.filter_map(|pair| pair.split_once('=')).find(|(name, _)| *name == self.name).map(|(_, value)| value)
    }

    /// Sets the cookie in a response. `value` must be URL-safe.
    pub fn set(self, headers: &mut HeaderMap, value: &str, lifetime: Duration) {
        let Self { name, same_site } = self;
        let seconds = lifetime.as_secs();
        let text = format!("{name}={value}; Path=/; Max-Age={seconds}; Secure; HttpOnly; SameSite={same_site}");
        if let Ok(value) = HeaderValue::try_from(text) {
            headers.append(SET_COOKIE, value);
        }
    }

    /// Deletes the cookie in a response.
    pub fn clear(self, headers: &mut HeaderMap) {
        self.set(headers, "", Duration::ZERO);
    }
}

/// Removes the dashboard's cookies from a request, and leaves the others.
pub fn remove_from_request(headers: &mut HeaderMap) {
    let all = || headers.get_all(COOKIE).iter().flat_map(pairs);
    if !all().any(is_dashboard_cookie) {
        return;
    }
    let others = all().filter(|pair| !is_dashboard_cookie(pair)).collect::<Vec<_>>().join(b"; ".as_slice());
    headers.remove(COOKIE);
    headers.extend(HeaderValue::try_from(others).ok().filter(|value| !value.is_empty()).map(|value| (COOKIE, value)));
}

/// Removes the `Set-Cookie` headers that would replace one of the dashboard's cookies.
pub fn remove_from_response(headers: &mut HeaderMap) {
    let all = headers.get_all(SET_COOKIE).iter();
    let others: Vec<_> = all.filter(|value| !is_dashboard_cookie(value.as_bytes())).cloned().collect();
    headers.remove(SET_COOKIE);
    for value in others {
        headers.append(SET_COOKIE, value);
    }
}

fn pairs(value: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    value.as_bytes().split(|byte| *byte == b';').map(<[u8]>::trim_ascii)
}

/// Matches anywhere in the text: a browser sends the nameless cookie `=NAME=VALUE` back as `NAME=VALUE`.
fn is_dashboard_cookie(text: &[u8]) -> bool {
    memchr::memmem::find(text, PREFIX.as_bytes()).is_some()
}

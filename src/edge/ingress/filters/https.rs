//! The default redirect to HTTPS, which depends on the certificate that the host has at the time of the request.

use http::header::WWW_AUTHENTICATE;
use http::{HeaderMap, Method, StatusCode};

use crate::ingress::exchange::Exchange;
use crate::ingress::http1::fields;
use crate::ingress::response::{self, Reply};
use crate::ingress::{IngressProxy, bound, certificates, headers};
use shoal_route::filter::{HttpsPreference, RedirectedRequests};
use shoal_route::table::{PortMode, TlsListener};
use shoal_world::clock::{Clock as _, SystemClock};

/// The start of the path of an HTTP-01 challenge (RFC 8555, section 8.3).
pub(in crate::ingress) const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
const SCHEME_HEADERS: [&str; 2] = ["x-forwarded-proto", "cloudfront-forwarded-proto"];
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

impl IngressProxy {
    /// The redirect of a plain request, if the preference covers it and the host has a valid certificate.
    pub(super) fn prefer_https(&self, preference: HttpsPreference, exchange: &Exchange) -> Option<Reply> {
        let head = &exchange.head;
        let is_covered = exchange.is_plain
            && match preference.requests {
                RedirectedRequests::All => true,
                // WebSocket clients follow no redirect.
                RedirectedRequests::Reads => {
                    matches!(head.method, Method::GET | Method::HEAD) && !headers::upgrades(&head.headers)
                }
                RedirectedRequests::None => false,
            }
            // A backend may solve its own challenges.
            && !exchange.original.path().starts_with(CHALLENGE_PATH);
        (is_covered && self.has_valid_certificate(preference.port, exchange)).then(|| redirect(preference, exchange))
    }

    /// Replaces a response that asks for a password over plain HTTP.
    pub(in crate::ingress) fn protect_password(
        &self,
        preference: HttpsPreference,
        exchange: &Exchange,
        answer: &mut Reply,
    ) {
        let mut challenges = answer.headers().get_all(WWW_AUTHENTICATE).iter();
        if exchange.is_plain
            && answer.status() == StatusCode::UNAUTHORIZED
            && challenges.any(|challenge| bound::has_scheme(challenge, "Basic"))
            && (preference.always_protects_passwords || self.has_valid_certificate(preference.port, exchange))
        {
            *answer = redirect(preference, exchange);
        }
    }

    fn has_valid_certificate(&self, port: u16, exchange: &Exchange) -> bool {
        let config = self.config();
        let host = exchange.host_name().trim_end_matches('.');
        let Some(PortMode::Tls(listeners)) = config.routes.port(false, port, exchange.client.local.ip()) else {
            return false;
        };
        match listeners.get(host) {
            Some(TlsListener::Https(termination, _)) => {
                let presented = self.certificates(&config, termination);
                let named = presented.0.iter().find(|certificate| certificates::is_valid_for(certificate, host));
                named.is_some_and(|certificate| certificates::is_current(certificate, SystemClock.now()))
            }
            // The backend has the certificate.
            Some(TlsListener::Passthrough(_)) => true,
            _ => false,
        }
    }
}

/// Whether the client of a peer may use HTTPS. A CDN that fetches by HTTP would loop if it were redirected.
///
/// The peer need not be trusted: a false statement only lets it keep the plain connection that it has chosen.
pub(in crate::ingress) fn claims_https(headers: &HeaderMap) -> bool {
    let is_https =
        |pair: &[u8]| [&b"proto=https"[..], b"proto=\"https\""].iter().any(|it| pair.eq_ignore_ascii_case(it));
    let has_scheme = || SCHEME_HEADERS.iter().any(|name| headers.contains_key(*name));
    headers.iter().any(|(name, value)| match name.as_str() {
        name if SCHEME_HEADERS.contains(&name) => fields::lists(value, "https"),
        "forwarded" => {
            let pairs = fields::elements(value).flat_map(|element| element.split(|byte| *byte == b';'));
            pairs.map(<[u8]>::trim_ascii).any(is_https)
        }
        // Some CDNs send no scheme unless they are configured to. These headers identify them (RFC 8586, CloudFront).
        "cdn-loop" | "x-amz-cf-id" => !has_scheme(),
        _ => false,
    })
}

fn redirect(preference: HttpsPreference, exchange: &Exchange) -> Reply {
    let host = exchange.host_name();
    let suffix = exchange.host.to_str().ok().and_then(|with_port| with_port.strip_prefix(host)?.strip_prefix(':'));
    let requested_port = suffix.and_then(|port| port.parse().ok()).unwrap_or(HTTP_PORT);
    // If NAT has changed the HTTP port, the public HTTPS port is unknown.
    let needs_port = requested_port == exchange.client.local.port() && preference.port != HTTPS_PORT;
    let port = if needs_port { format!(":{}", preference.port) } else { String::new() };
    response::redirect(
        StatusCode::PERMANENT_REDIRECT.as_u16(),
        format!("https://{host}{port}{}", exchange.request_uri()),
    )
}

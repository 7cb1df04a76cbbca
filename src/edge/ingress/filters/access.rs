//! Access control that the proxy decides itself: source ranges, client certificates and passwords.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};

use crate::ingress::exchange::Exchange;
use crate::ingress::headers;
use crate::ingress::response::{self, Reply, refusal};
use shoal_model::Cidr;
use shoal_route::filter::{BasicAuth, ClientCertificate};
use shoal_route::template::append_escaped;

/// The headers in which ingress-nginx describes the client's certificate.
const CERTIFICATE_HEADERS: [&str; 4] =
    ["ssl-client-verify", "ssl-client-subject-dn", "ssl-client-issuer-dn", "ssl-client-cert"];

pub(super) fn check_source(allow: Option<&[Cidr]>, deny: &[Cidr], exchange: &Exchange) -> Option<Reply> {
    let includes_client = |ranges: &[Cidr]| ranges.iter().any(|range| range.contains(exchange.client.ip));
    (includes_client(deny) || !allow.is_none_or(includes_client)).then(|| refusal(StatusCode::FORBIDDEN))
}

pub(super) fn check_certificate(required: &ClientCertificate, exchange: &mut Exchange) -> Option<Reply> {
    headers::remove_all_spellings(&mut exchange.head.headers, &CERTIFICATE_HEADERS);
    let session = exchange.client.tls.as_ref().filter(|session| {
        session.validation.as_ref().is_some_and(|validation| validation.bundles == std::slice::from_ref(&required.ca))
    });
    let peer = session.and_then(|session| session.peer.as_ref());
    let verified = peer.filter(|peer| peer.error.is_none());
    if verified.is_none() && (required.is_required || peer.is_some() && !required.accepts_unverified) {
        let page = required.error_page.as_ref().map(|page| response::redirect(302, exchange.expand(page)));
        return Some(page.unwrap_or_else(|| refusal(StatusCode::BAD_REQUEST)));
    }
    let subject = required.subject.as_ref();
    if subject.is_some_and(|pattern| !verified.is_some_and(|peer| pattern.is_match(peer.subject.as_bytes()))) {
        return Some(refusal(StatusCode::FORBIDDEN));
    }
    let outcome = match peer.map(|peer| &peer.error) {
        None => "NONE".to_owned(),
        Some(None) => "SUCCESS".to_owned(),
        Some(Some(error)) => format!("FAILED:{error}"),
    };
    let pem = peer.filter(|_| required.is_forwarded || exchange.scope.is_some()).map(|peer| {
        let mut escaped = String::new();
        append_escaped(&mut escaped, to_pem(&peer.der).bytes(), b"");
        escaped
    });
    let values = [Some(outcome), peer.map(|peer| peer.subject.clone()), peer.map(|peer| peer.issuer.clone()), pem];
    for (name, value) in CERTIFICATE_HEADERS.into_iter().zip(values) {
        if let Some(value) = value.and_then(|value| HeaderValue::from_bytes(value.as_bytes()).ok()) {
            if let Some(scope) = &mut exchange.scope {
                scope.certificate.insert(name, value.clone());
            }
            if required.is_forwarded || name != "ssl-client-cert" {
                exchange.head.headers.insert(name, value);
            }
        }
    }
    None
}

/// As in ingress-nginx, the backend does not get the password.
pub(super) async fn check_password(auth: &BasicAuth, exchange: &mut Exchange) -> Option<Reply> {
    let Some(passwords) = exchange.materials.passwords(&auth.secret, auth.is_map).cloned() else {
        return Some(refusal(StatusCode::SERVICE_UNAVAILABLE));
    };
    let credentials = exchange.head.headers.remove(AUTHORIZATION).and_then(|header| decode_basic(&header));
    let credentials = credentials.unwrap_or_default();
    let mut fields = credentials.splitn(2, |byte| *byte == b':');
    if let Some((user, password)) = fields.next().zip(fields.next()) {
        match passwords.verify(user, password).await {
            Ok(true) => return None,
            Ok(false) => {}
            Err(_) => return Some(refusal(StatusCode::SERVICE_UNAVAILABLE)),
        }
    }
    let realm = auth.realm.replace('\\', "\\\\").replace('"', "\\\"");
    let challenge = HeaderValue::from_bytes(format!("Basic realm=\"{realm}\"").as_bytes());
    let mut answer = refusal(StatusCode::UNAUTHORIZED);
    answer.headers_mut().insert(WWW_AUTHENTICATE, challenge.unwrap_or(HeaderValue::from_static("Basic realm=\"\"")));
    Some(answer)
}

pub(super) fn decode_basic(header: &HeaderValue) -> Option<Vec<u8>> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))
}

fn to_pem(der: &[u8]) -> String {
    // 48 bytes are one line of 64 characters.
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

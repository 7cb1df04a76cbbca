//! The values of nginx's variables for one request.

use std::borrow::Cow;

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderValue};
use nix::unistd::gethostname;
use rustls::{CipherSuite, SupportedCipherSuite};

use super::access::decode_basic;
use crate::ingress::exchange::Exchange;
use crate::ingress::scope::VariableScope;
use shoal_route::rule::cookie;
use shoal_route::template::{ScopedVariable, Template, Variable, append_escaped};
use shoal_world::clock::{Clock as _, SystemClock};

/// The reserved characters of a URL (RFC 3986, section 2.2), and the start of an escape.
const URL_CHARACTERS: &[u8] = b":/?[]@!$&'()*+,;=%";

impl Exchange {
    /// Expands a URL that has no groups.
    pub fn expand(&self, template: &Template) -> String {
        template.expand(|variable, text| self.append(variable, text))
    }

    /// Expands a header value. The bytes of a copied header stay as they are.
    pub fn expand_header(&self, template: &Template) -> Vec<u8> {
        template.expand_bytes(|variable, bytes| bytes.extend_from_slice(&self.variable(variable)))
    }

    /// Appends the value of a variable to a URL. The HTTP parser has rejected spaces only in the request line.
    pub fn append(&self, variable: Variable, text: &mut String) {
        let value = self.variable(&variable);
        if matches!(variable, Variable::Scoped(_) | Variable::RequestId) {
            append_escaped(text, value.iter().copied(), URL_CHARACTERS);
        } else {
            text.push_str(&String::from_utf8_lossy(&value));
        }
    }

    /// The value of a variable; empty if the request has none.
    pub fn variable(&self, variable: &Variable) -> Cow<'_, [u8]> {
        let query = self.original.query();
        let text: &str = match variable {
            Variable::Group(_) => "",
            Variable::Host => self.host_name(),
            Variable::HostWithPort => self.host.to_str().unwrap_or_default(),
            Variable::Scheme => self.client.scheme(),
            Variable::RequestUri => self.request_uri(),
            Variable::EscapedRequestUri => {
                let mut escaped = String::new();
                append_escaped(&mut escaped, self.request_uri().bytes(), b"");
                return owned(escaped);
            }
            Variable::Path => self.request_uri().split('?').next().unwrap_or_default(),
            Variable::Query => query.unwrap_or_default(),
            Variable::QueryMark => query.map_or("", |_| "?"),
            Variable::Argument(name) => {
                let mut pairs = query.unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
                pairs.find(|(key, _)| key.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
            }
            Variable::ClientAddress => self.client.address.to_str().unwrap_or_default(),
            Variable::Port => self.client.port.to_str().unwrap_or_default(),
            Variable::Method => self.head.method.as_str(),
            Variable::RequestId => self.request_id(),
            Variable::Https if self.client.is_https => "on",
            Variable::Https => "",
            Variable::TlsServerName => {
                self.client.tls.as_ref().and_then(|tls| tls.server_name.as_deref()).unwrap_or("")
            }
            Variable::TlsVersion => match self.client.tls.as_ref().map(|tls| tls.cipher) {
                None => "",
                Some(None | Some(SupportedCipherSuite::Tls13(_))) => "TLSv1.3",
                Some(_) => "TLSv1.2",
            },
            Variable::TlsCipher => {
                let cipher = self.client.tls.as_ref().and_then(|tls| tls.cipher);
                return owned(cipher.map_or_default(|cipher| openssl_name(cipher.suite())));
            }
            Variable::ClientPort => {
                return owned(self.client.source_port.map_or_default(|port| port.to_string()));
            }
            Variable::MachineName => return owned(gethostname().unwrap_or_default().to_string_lossy().to_lowercase()),
            Variable::Protocol => return owned(format!("{:?}", self.head.version)),
            Variable::ServerAddress => return owned(self.client.local.ip().to_canonical().to_string()),
            Variable::UnixTime => {
                let milliseconds = SystemClock.now().0 / 1000;
                return owned(format!("{}.{:03}", milliseconds / 1000, milliseconds % 1000));
            }
            Variable::IsoTime => return owned(SystemClock.now().rfc3339().replace('Z', "+00:00")),
            Variable::Scoped(scoped) => {
                return self.scope.as_deref().and_then(|scope| scoped_value(scope, scoped)).unwrap_or_default();
            }
        };
        Cow::Borrowed(text.as_bytes())
    }
}

fn scoped_value<'a>(scope: &'a VariableScope, variable: &ScopedVariable) -> Option<Cow<'a, [u8]>> {
    let owner = &scope.owner;
    let text: &str = match variable {
        ScopedVariable::Header(name) => return joined(&scope.request, name),
        ScopedVariable::Certificate(name) => return joined(&scope.certificate, name),
        ScopedVariable::AuthHeader(name) => return joined(&scope.auth, name),
        ScopedVariable::BackendHeader(name) => return joined(&scope.backend, name),
        ScopedVariable::Cookie(name) => return cookie(scope.request.get(COOKIE)?.as_bytes(), name).map(Cow::Borrowed),
        ScopedVariable::User => {
            let mut credentials = decode_basic(scope.request.get(AUTHORIZATION)?)?;
            let colon = credentials.iter().position(|byte| *byte == b':')?;
            credentials.truncate(colon);
            return Some(Cow::Owned(credentials));
        }
        ScopedVariable::UpstreamName => {
            return Some(owned(format!("{}-{}-{}", owner.namespace, owner.service, scope.route.service_port)));
        }
        ScopedVariable::PeerAddress => scope.request.get("x-forwarded-for")?.to_str().ok()?.rsplit(' ').next()?,
        ScopedVariable::Status => scope.status.as_ref()?.as_str(),
        ScopedVariable::Namespace => &owner.namespace,
        ScopedVariable::IngressName => &owner.ingress,
        ScopedVariable::ServiceName => &owner.service,
        ScopedVariable::ServicePort => &scope.route.service_port,
        ScopedVariable::LocationPath => &scope.route.path,
        ScopedVariable::ServerName if owner.host.is_empty() => "_",
        ScopedVariable::ServerName => &owner.host,
    };
    Some(Cow::Borrowed(text.as_bytes()))
}

fn joined<'a>(headers: &'a HeaderMap, name: &str) -> Option<Cow<'a, [u8]>> {
    let values: Vec<&[u8]> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
    if values.len() > 1 {
        Some(Cow::Owned(values.join(&b", "[..])))
    } else {
        values.first().copied().map(Cow::Borrowed)
    }
}

fn owned(text: String) -> Cow<'static, [u8]> {
    Cow::Owned(text.into_bytes())
}

fn openssl_name(suite: CipherSuite) -> String {
    let name = format!("{suite:?}");
    match name.strip_prefix("TLS_") {
        Some(rest) => rest.replace("WITH_", "").replace("AES_", "AES").replace("1305_SHA256", "1305").replace('_', "-"),
        None => name.replace("TLS13_", "TLS_"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cipher_suites_have_the_names_of_openssl() {
        for (suite, expected) in [
            (CipherSuite::TLS13_AES_256_GCM_SHA384, "TLS_AES_256_GCM_SHA384"),
            (CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, "ECDHE-RSA-AES128-GCM-SHA256"),
            (CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-ECDSA-CHACHA20-POLY1305"),
        ] {
            assert_eq!(openssl_name(suite), expected);
        }
    }
}

//! The rows of the table `acme`, and the cluster settings of the table `ingress`.

use crate::settings::parse;
use crate::settings::row::{Setting, many, one};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::net::proxy_settings::AcmeChallenge;
use shoal_world::passing::HOP_BY_HOP;

const CHALLENGES: [(&str, AcmeChallenge); 3] =
    [("auto", AcmeChallenge::Auto), ("http-01", AcmeChallenge::Http01), ("tls-alpn-01", AcmeChallenge::TlsAlpn01)];
/// Besides the hop-by-hop headers, the proxy sets or drops these for every peer.
const MANAGED_HEADERS: [&str; 12] = [
    "cdn-loop",
    "connection",
    "content-length",
    "host",
    "proxy",
    "upgrade",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-proto",
    "x-forwarded-scheme",
    "x-real-ip",
];

pub(super) const SETTINGS: &[Setting] = &[
    one(
        "ingress.enabled",
        "true or false",
        "Run the built-in proxy. If false, it serves no Ingress or Gateway, opens no port, and its classes can be deleted.",
        |s, v| parse::truth(v).map(|enabled| s.node.ingress.is_enabled = enabled),
    )
    .live(),
    one(
        "ingress.serve_nginx_class",
        "true or false",
        "Also serve the Ingresses of the class `nginx`, with the defaults of ingress-nginx.",
        |s, v| parse::truth(v).map(|enabled| s.node.ingress.serves_nginx_class = enabled),
    )
    .live(),
    one(
        "ingress.external_names",
        "true or false",
        "Allow ExternalName Services as backends. They reach what a pod of their namespace could, or what the owner of the target permits.",
        |s, v| parse::truth(v).map(|enabled| s.node.ingress.allows_external_names = enabled),
    )
    .live(),
    many(
        "ingress.trusted_proxies",
        "list of address ranges",
        "Load balancers and CDNs whose `X-Forwarded-*` headers the proxy trusts. Source ranges and rate limits then apply to the client that they name.",
        |s, v| parse::each(v, parse::pool).map(|ranges| s.node.ingress.trusted_proxies = ranges.concat()),
    )
    .live(),
    many(
        "ingress.trusted_headers",
        "list of header names",
        "Request headers, such as `X-Forwarded-User`, that reach backends only from `ingress.trusted_proxies`. Those proxies must overwrite them in every request.",
        |s, v| parse::each(v, trusted_header).map(|names| s.node.ingress.trusted_headers = names),
    )
    .live(),
    many(
        "ingress.proxy_protocol_from",
        "list of address ranges",
        "Load balancers that send the PROXY protocol, version 1 or 2. Their TCP connections must start with its header. Other clients connect as usual.",
        |s, v| parse::each(v, parse::pool).map(|ranges| s.node.ingress.proxy_protocol_from = ranges.concat()),
    )
    .live(),
    one(
        "ingress.default_certificate",
        "`namespace/name`",
        "TLS Secret for hosts without a certificate. Empty: a self-signed certificate.",
        |s, v| {
            let secret = parse::optional(v, "the namespace and name of a Secret, such as kube-system/wildcard", secret);
            secret.map(|secret| s.node.ingress.default_certificate = secret)
        },
    )
    .live(),
    one(
        "acme.email",
        "email address",
        "Contact of the ACME account. If set, TLS hosts without a Secret get certificates, and you agree to the terms of the server. Empty: no certificates are ordered.",
        |s, v| parse::optional(v, "an email address", email).map(|email| s.node.acme.email = email),
    )
    .live(),
    one("acme.directory", "URL", "Directory of the ACME server; `https` only.", |s, v| {
        let is_valid = v.strip_prefix("https://").is_some_and(|rest| !rest.is_empty() && !rest.contains(' '));
        is_valid.then(|| s.node.acme.directory = v.into()).ok_or_else(|| "a URL that starts with https://".into())
    })
    .live(),
    one(
        "acme.ca_file",
        "file",
        "PEM CA bundle for verifying the ACME server. Every voter needs the file. Empty: the system trust store.",
        |s, v| parse::optional(v, "a path", parse::path).map(|path| s.node.acme.ca_file = path),
    )
    .live(),
    one(
        "acme.challenge",
        "auto, http-01 or tls-alpn-01",
        "How the server validates a host. `auto` starts with HTTP-01, and alternates after a failure.",
        |s, v| parse::choice(v, &CHALLENGES).map(|challenge| s.node.acme.challenge = challenge),
    )
    .live(),
];

fn secret(text: &str) -> Result<ObjectKey, String> {
    let (namespace, name) = text.split_once('/').unwrap_or_default();
    Ok(ObjectKey::new(id::SECRETS, &parse::dns_name(namespace)?, &parse::dns_name(name)?))
}

fn trusted_header(text: &str) -> Result<String, String> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
        return Err("header names without wildcards, such as X-Forwarded-User".into());
    }
    let name = text.to_ascii_lowercase();
    let dashed = name.replace('_', "-");
    if MANAGED_HEADERS.contains(&dashed.as_str()) || HOP_BY_HOP.contains(&dashed.as_str()) {
        return Err(format!("header names other than {text}, which the proxy manages itself"));
    }
    Ok(name)
}

fn email(text: &str) -> Result<String, String> {
    let (user, domain) = text.split_once('@').unwrap_or_default();
    parse::dns_name(&domain.to_ascii_lowercase())?;
    let is_valid = !user.is_empty() && user.bytes().all(|byte| byte.is_ascii_graphic() && !b",?:<>".contains(&byte));
    is_valid.then(|| text.to_owned()).ok_or_else(String::new)
}

#[cfg(test)]
mod tests {
    use super::trusted_header;

    #[test]
    fn trusted_headers_exclude_patterns_and_managed_headers() {
        assert_eq!(trusted_header("X-Forwarded-User").unwrap(), "x-forwarded-user");
        for name in ["", "X-Forwarded-*", "a b", "Host", "X_Real_IP", "Transfer-Encoding", "Proxy"] {
            assert!(trusted_header(name).is_err(), "{name}");
        }
    }
}

//! Translates the `headers` middleware into a `configuration-snippet` and CORS annotations.

use std::collections::BTreeMap;

use serde_json::Value;
use shoal_kube::json::{at, is_true, number, text};

use super::backend::NginxOptions;
use super::config::{check_fields, fields, non_empty, strings};

/// Fields whose text is the value of a response header.
const TEXT_FIELDS: [(&str, &str); 7] = [
    ("/customFrameOptionsValue", "x-frame-options"),
    ("/customBrowserXSSValue", "x-xss-protection"),
    ("/contentSecurityPolicy", "content-security-policy"),
    ("/contentSecurityPolicyReportOnly", "content-security-policy-report-only"),
    ("/referrerPolicy", "referrer-policy"),
    ("/permissionsPolicy", "permissions-policy"),
    ("/featurePolicy", "feature-policy"),
];
/// Fields that turn on a fixed response header, unless one of [`TEXT_FIELDS`] sets it.
const FLAG_FIELDS: [(&str, &str, &str); 3] = [
    ("/frameDeny", "x-frame-options", "DENY"),
    ("/contentTypeNosniff", "x-content-type-options", "nosniff"),
    ("/browserXssFilter", "x-xss-protection", "1; mode=block"),
];
const KNOWN_FIELDS: &str = "customRequestHeaders customResponseHeaders customFrameOptionsValue customBrowserXSSValue \
    contentSecurityPolicy contentSecurityPolicyReportOnly referrerPolicy permissionsPolicy featurePolicy frameDeny \
    contentTypeNosniff browserXssFilter stsSeconds stsIncludeSubdomains stsPreload forceSTSHeader sslRedirect \
    sslProxyHeaders hostsProxyHeaders accessControlAllowOriginList accessControlAllowMethods accessControlAllowHeaders \
    accessControlAllowCredentials accessControlExposeHeaders accessControlMaxAge addVaryHeader";

/// Header values by name in lower case. An empty value removes the header.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct HeaderSettings {
    pub request: BTreeMap<String, String>,
    pub response: BTreeMap<String, String>,
}

impl HeaderSettings {
    /// Adds a middleware. The last middleware wins for requests, and the first for responses.
    pub fn apply(&mut self, spec: &Value, options: &mut NginxOptions) -> Result<(), String> {
        check_fields(spec, KNOWN_FIELDS)?;
        for (name, value) in fields(at(spec, "/customRequestHeaders")) {
            self.request.insert(header_name(name)?, literal(text(value, ""))?);
        }
        let mut transport = format!("max-age={}", number(spec, "/stsSeconds"));
        transport.extend(is_true(spec, "/stsIncludeSubdomains").then_some("; includeSubDomains"));
        transport.extend(is_true(spec, "/stsPreload").then_some("; preload"));
        let mut response: Vec<(&str, &str)> =
            fields(at(spec, "/customResponseHeaders")).map(|(name, value)| (name, text(value, ""))).collect();
        for (field, name) in TEXT_FIELDS {
            response.extend(non_empty(text(spec, field)).map(|value| (name, value)));
        }
        for (field, name, value) in FLAG_FIELDS {
            response.extend(is_true(spec, field).then_some((name, value)));
        }
        response.extend((number(spec, "/stsSeconds") > 0).then_some(("strict-transport-security", transport.as_str())));
        for (name, value) in response {
            self.response.entry(header_name(name)?).or_insert(literal(value)?);
        }
        apply_cors(spec, options)
    }

    pub fn snippet(&self) -> String {
        let request = self.request.iter().map(|(name, value)| format!("proxy_set_header {name} \"{value}\";\n"));
        let response = self.response.iter().map(|(name, value)| format!("more_set_headers \"{name}: {value}\";\n"));
        request.chain(response).collect()
    }
}

/// Validates a name, and converts it to lower case.
pub(super) fn header_name(name: &str) -> Result<String, String> {
    let is_valid = !name.is_empty() && name.chars().all(|one| one.is_ascii_alphanumeric() || "-_.".contains(one));
    is_valid.then(|| name.to_ascii_lowercase()).ok_or_else(|| format!("the header name {name:?} is not supported"))
}

fn apply_cors(spec: &Value, options: &mut NginxOptions) -> Result<(), String> {
    if strings(spec, "/accessControlAllowOriginList").is_empty() {
        return Ok(());
    }
    let origins = strings(spec, "/accessControlAllowOriginList");
    let has_credentials = is_true(spec, "/accessControlAllowCredentials");
    // Traefik compares origins literally, and browsers reject `*` with credentials.
    let is_wider = origins.iter().any(|origin| origin.contains('*') && (*origin != "*" || has_credentials));
    if options.insert("enable-cors", "true".to_owned()).is_some() || is_wider {
        return Err("a second CORS policy, or this wildcard origin, is not supported".to_owned());
    }
    // Browsers always allow these defaults. Those of the annotations allow more.
    for (name, field, default) in [
        ("cors-allow-origin", "/accessControlAllowOriginList", None),
        ("cors-allow-methods", "/accessControlAllowMethods", Some("GET")),
        ("cors-allow-headers", "/accessControlAllowHeaders", Some("Accept")),
        ("cors-expose-headers", "/accessControlExposeHeaders", None),
    ] {
        let listed = strings(spec, field).join(",");
        options.extend(non_empty(&listed).or(default).map(|value| (name, value.to_owned())));
    }
    options.insert("cors-allow-credentials", has_credentials.to_string());
    options.insert("cors-max-age", number(spec, "/accessControlMaxAge").max(0).to_string());
    Ok(())
}

/// Escapes a value for double quotes. A snippet has no escape for `$`.
fn literal(value: &str) -> Result<String, String> {
    if value.contains('$') {
        return Err("a header value with $ is not supported".to_owned());
    }
    Ok(value.replace('\\', r"\\").replace('"', "\\\""))
}

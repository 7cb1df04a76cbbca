//! Runs the middlewares of a route in order, for a set of paths, and records their combined effect.
//!
//! If a middleware treats part of the set differently, that part is evaluated again as a set of its own.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use serde_json::Value;
use shoal_kube::json::{at, is_true, text};
use shoal_model::{Cidr, ObjectKey, SharedSort as _};

use super::backend::NginxOptions;
use super::config::{TraefikConfig, check_fields, fields, non_empty, strings};
use super::headers::{HeaderSettings, header_name};
use super::redirect::{self, REST};
use super::routes::{RouteSchemes, TraefikRoute};
use super::rule::{PathSet, is_plain_path, is_single_host};
use crate::objects::object_key;

/// Maximum number of sets into which middlewares split one route.
const MAX_PARTS: usize = 64;

/// The effect of all middlewares on a set of paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct MiddlewareEffect {
    pub options: NginxOptions,
    /// Traefik's Secret, and its users as an htpasswd file in Base64.
    pub passwords: Option<(ObjectKey, String)>,
    pub redirects_to_https: bool,
    /// Whether every request is redirected, so that no backend is needed.
    pub is_redirect: bool,
    /// Whether `options` refer to the rest of the path as `$1`.
    pub captures_rest: bool,
}

struct Evaluation<'e> {
    config: &'e TraefikConfig<'e>,
    host: &'e str,
    schemes: RouteSchemes,
    set: &'e PathSet,
    /// The text that has replaced the start of the set.
    path: String,
    /// Whether an unknown rest follows `path`.
    has_rest: bool,
    is_rewritten: bool,
    ranges: Option<Vec<Cidr>>,
    headers: HeaderSettings,
    effect: MiddlewareEffect,
    /// The subsets for which the result does not hold.
    exceptions: Vec<PathSet>,
}

/// The parts of a route on `host`, the narrowest first.
pub(super) fn evaluate(
    config: &TraefikConfig<'_>,
    route: &TraefikRoute<'_>,
    host: &str,
) -> Result<Vec<(PathSet, MiddlewareEffect)>, String> {
    let middlewares = route.middlewares.clone()?;
    let mut parts: Vec<(PathSet, MiddlewareEffect)> = Vec::new();
    let mut pending = vec![route.term.path.clone()];
    while let Some(set) = pending.pop() {
        if parts.iter().any(|(known, _)| *known == set) {
            continue;
        }
        if parts.len() == MAX_PARTS {
            return Err(format!("its middlewares distinguish more than {MAX_PARTS} paths"));
        }
        let mut evaluation = Evaluation {
            config,
            host,
            schemes: route.schemes,
            set: &set,
            path: set.start().to_owned(),
            has_rest: !set.is_exact(),
            is_rewritten: false,
            ranges: None,
            headers: HeaderSettings::default(),
            effect: MiddlewareEffect::default(),
            exceptions: Vec::new(),
        };
        for (key, spec) in &middlewares {
            if let Some((kind, spec)) = fields(spec).next().filter(|_| !evaluation.effect.is_redirect) {
                let result = evaluation.apply(&key.namespace, kind, spec);
                result.map_err(|why| format!("middleware {}/{}: {why}", key.namespace, key.name))?;
            }
        }
        pending.append(&mut evaluation.exceptions);
        let effect = evaluation.finish();
        parts.push((set, effect));
    }
    parts.shared_sort_by_key(|(set, _)| std::cmp::Reverse((set.is_exact(), set.start().len())));
    Ok(parts)
}

impl Evaluation<'_> {
    fn apply(&mut self, namespace: &str, kind: &str, spec: &Value) -> Result<(), String> {
        match kind {
            "basicAuth" => self.require_password(namespace, spec),
            "ipAllowList" | "ipWhiteList" => self.restrict_addresses(spec),
            "headers" => {
                self.headers.apply(spec, &mut self.effect.options)?;
                // Traefik 3 ignores the field.
                if is_true(spec, "/sslRedirect") && self.config.major_version < Some(3) {
                    return self.redirect_to_https();
                }
                Ok(())
            }
            "redirectScheme" if text(spec, "/scheme") == "https" && ["", "443"].contains(&text(spec, "/port")) => {
                self.redirect_to_https()
            }
            "redirectScheme" => Err("only a redirect to HTTPS on port 443 is supported".to_owned()),
            "redirectRegex" | "stripPrefix" | "addPrefix" if matches!(self.set, PathSet::Regex(..)) => {
                Err("it is not supported on a path with a regular expression".to_owned())
            }
            "redirectRegex" => self.redirect_by_regex(spec),
            "stripPrefix" => self.strip_prefix(spec),
            "addPrefix" => {
                self.restore_leading_slash();
                self.path.insert_str(0, plain_path(text(spec, "/prefix"))?);
                self.is_rewritten = true;
                Ok(())
            }
            "replacePath" if !self.is_rewritten => {
                plain_path(text(spec, "/path"))?.clone_into(&mut self.path);
                self.headers.request.insert("x-replaced-path".to_owned(), "$uri".to_owned());
                self.has_rest = false;
                self.is_rewritten = true;
                Ok(())
            }
            _ => Err(format!("{kind:?} is not supported")),
        }
    }

    fn finish(mut self) -> MiddlewareEffect {
        let options = &mut self.effect.options;
        if self.is_rewritten {
            let rest = if self.has_rest { "$1" } else { "" };
            options.insert("rewrite-target", format!("{}{rest}", non_empty(&self.path).unwrap_or("/")));
            self.effect.captures_rest = self.has_rest;
        }
        if let Some(ranges) = &self.ranges {
            options.insert("allowlist-source-range", ranges.iter().map(Cidr::to_string).collect::<Vec<_>>().join(","));
        }
        if let Some(host) = self.headers.request.remove("host").filter(|host| !host.is_empty()) {
            options.insert("upstream-vhost", host);
        }
        if self.headers != HeaderSettings::default() {
            options.insert("configuration-snippet", self.headers.snippet());
        }
        self.effect
    }

    fn require_password(&mut self, namespace: &str, spec: &Value) -> Result<(), String> {
        check_fields(spec, "secret realm removeHeader headerField")?;
        let key = object_key("secrets", namespace, text(spec, "/secret"));
        let context = &self.config.context;
        let users = context.source.get(&key).filter(|_| !context.options.skip.contains(&key)).and_then(htpasswd);
        let passwords = Some((key, users.ok_or("its Secret is missing, skipped, or does not have exactly one key")?));
        let is_repeated = |value: &str| value == "$http_authorization" && self.effect.passwords == passwords;
        if self.headers.request.get("authorization").is_some_and(|value| !is_repeated(value)) {
            return Err("an earlier middleware checks or changes the Authorization header".to_owned());
        }
        self.effect.passwords = passwords;
        self.effect.options.insert("auth-realm", non_empty(text(spec, "/realm")).unwrap_or("traefik").to_owned());
        // The proxy removes the credentials, and Traefik forwards them by default.
        let forwarded = if is_true(spec, "/removeHeader") { "" } else { "$http_authorization" };
        self.headers.request.insert("authorization".to_owned(), forwarded.to_owned());
        if let Some(name) = non_empty(text(spec, "/headerField")) {
            self.headers.request.insert(header_name(name)?, "$remote_user".to_owned());
        }
        Ok(())
    }

    fn restrict_addresses(&mut self, spec: &Value) -> Result<(), String> {
        check_fields(spec, "sourceRange")?;
        let mut ranges = Vec::new();
        for item in strings(spec, "/sourceRange").into_iter().map(str::trim) {
            let range = item.parse::<Cidr>().ok().or_else(|| item.parse::<IpAddr>().ok().map(Cidr::single));
            let range = range.ok_or_else(|| format!("{item:?} is not an IP address or a CIDR range"))?;
            // A client must be in every list.
            match &self.ranges {
                Some(earlier) if !earlier.iter().any(|other| other.covers(range)) => {
                    ranges.extend(earlier.iter().copied().filter(|other| range.covers(*other)));
                }
                _ => ranges.push(range),
            }
        }
        if ranges.is_empty() {
            return Err("it allows no address".to_owned());
        }
        self.ranges = Some(Cidr::apart(ranges.into_iter()));
        Ok(())
    }

    fn strip_prefix(&mut self, spec: &Value) -> Result<(), String> {
        self.restore_leading_slash();
        for prefix in strings(spec, "/prefixes") {
            let prefix = plain_path(prefix.trim())?;
            if let Some(rest) = self.path.strip_prefix(prefix) {
                let forces_slash = at(spec, "/forceSlash").as_bool().unwrap_or(self.config.major_version == Some(2));
                let stays_empty = rest.is_empty() && (self.has_rest || !forces_slash);
                self.path = if stays_empty { String::new() } else { format!("/{}", rest.trim_start_matches('/')) };
                self.is_rewritten = true;
                let header = self.headers.request.entry("x-forwarded-prefix".to_owned()).or_default();
                *header = if header.is_empty() { prefix.to_owned() } else { format!("{header}, {prefix}") };
                break;
            }
            if let Some(more) = prefix.strip_prefix(self.path.as_str()).filter(|_| self.has_rest) {
                self.exceptions.push(PathSet::Prefix(format!("{}{more}", self.set.start())));
            }
        }
        Ok(())
    }

    /// After a whole prefix is stripped, Traefik adds a slash unless the rest is empty or starts with one.
    fn restore_leading_slash(&mut self) {
        if self.path.is_empty() && self.has_rest {
            let start = self.set.start();
            self.exceptions.push(PathSet::Exact(start.to_owned()));
            self.exceptions.extend((!start.ends_with('/')).then(|| PathSet::Prefix(format!("{start}/"))));
            self.path.push('/');
        }
    }

    fn redirect_to_https(&mut self) -> Result<(), String> {
        if self.is_rewritten && self.schemes != RouteSchemes::Https && !self.effect.redirects_to_https {
            return Err("a redirect after a change of the path is not supported".to_owned());
        }
        self.effect.redirects_to_https = true;
        self.effect.is_redirect = self.schemes == RouteSchemes::Http;
        Ok(())
    }

    fn redirect_by_regex(&mut self, spec: &Value) -> Result<(), String> {
        if self.is_rewritten || !is_single_host(self.host) {
            return Err("a redirect needs a route with one host and an unchanged path".to_owned());
        }
        let regex = text(spec, "/regex");
        let paths =
            redirect::distinguished_paths(regex).ok_or("the path in its expression is not a literal or a prefix")?;
        let is_anchored = paths.iter().any(PathSet::is_exact);
        self.exceptions.extend(paths.into_iter().filter(|path| self.set.covers(path)));
        let rest = if is_anchored && !self.has_rest { "" } else { REST };
        let url = |scheme: &str| format!("{scheme}://{}{}{rest}", self.host, self.path);
        let plain = redirect::replace(regex, text(spec, "/replacement"), &url("http"))?;
        let secure = redirect::replace(regex, text(spec, "/replacement"), &url("https"))?;
        let is_upgrade = plain == Some(url("https"));
        let location = match self.schemes {
            _ if self.schemes == RouteSchemes::Https || self.effect.redirects_to_https => secure,
            _ if is_upgrade && secure.is_none() => return self.redirect_to_https(),
            RouteSchemes::Http => plain,
            _ if plain == secure => secure,
            _ if secure.as_ref().is_some_and(|location| location.starts_with("https://")) => secure,
            _ => return Err("it redirects HTTP and HTTPS differently".to_owned()),
        };
        let Some(location) = location else { return Ok(()) };
        // The proxy also matches a request with a query, and could redirect it forever.
        if is_anchored && location.contains(&format!("{}?", self.path)) {
            return Err("a redirect that only adds a query is not supported".to_owned());
        }
        let name = if is_true(spec, "/permanent") { "permanent-redirect" } else { "temporal-redirect" };
        let rest = if self.has_rest { "${1}${is_args}${args}" } else { "${is_args}${args}" };
        self.effect.options.insert(name, location.replace(REST, rest));
        self.effect.captures_rest = self.has_rest;
        self.effect.is_redirect = true;
        Ok(())
    }
}

/// The users of a Secret as an htpasswd file in Base64.
fn htpasswd(secret: &Value) -> Option<String> {
    if text(secret, "/type") != "kubernetes.io/basic-auth" {
        let mut values = fields(at(secret, "/data"));
        let (_, users) = values.next()?;
        return users.as_str().filter(|_| values.next().is_none()).map(str::to_owned);
    }
    let user = String::from_utf8(STANDARD.decode(at(secret, "/data/username").as_str()?).ok()?).ok()?;
    let password = STANDARD.decode(at(secret, "/data/password").as_str()?).ok()?;
    let salt = text(secret, "/metadata/uid").as_bytes();
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password.as_slice(), salt].concat());
    let line = format!("{user}:{{SSHA}}{}\n", STANDARD.encode([hash.as_ref(), salt].concat()));
    (!user.contains([':', '\n'])).then(|| STANDARD.encode(line))
}

fn plain_path(path: &str) -> Result<&str, String> {
    is_plain_path(path).then_some(path).ok_or_else(|| format!("the path {path:?} is not supported"))
}

//! Registry settings of a node, and the endpoints that they yield for an image.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use regex::bytes::{Regex, RegexBuilder};
use reqwest::Url;

use crate::images::reference::{DEFAULT_REGISTRY, Reference};

/// The name of the table that applies to registries without their own.
pub const ANY_REGISTRY: &str = "*";
/// The host that serves [`DEFAULT_REGISTRY`].
const DOCKER_HUB_HOST: &str = "registry-1.docker.io";

/// The `[registries]` section of the settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegistrySettings {
    /// Registries (`host` or `host:port`) that use plain HTTP, or TLS without verification.
    pub insecure: Vec<String>,
    /// The `[registries."host:port"]` tables, by [`registry_name`].
    pub hosts: BTreeMap<String, RegistryHost>,
    /// A `registries.yaml` in the format of k3s. `None`: the default locations.
    pub file: Option<PathBuf>,
    /// A Docker `config.json` with the node's credentials. `None`: the kubelet's location.
    pub credentials_file: Option<PathBuf>,
    /// A kubelet `CredentialProviderConfig` file, or a directory of them.
    pub credential_provider_config: Option<PathBuf>,
    /// The directory of the credential provider programs.
    pub credential_provider_bin_dir: Option<PathBuf>,
}

/// Settings of one registry or mirror. `None` means not set, so that a lower layer applies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegistryHost {
    /// Mirrors, in the order in which they are tried.
    pub mirrors: Option<Vec<MirrorUrl>>,
    /// Whether the registry itself is tried after its mirrors. Default: true.
    pub fallback: Option<bool>,
    /// Repository rewrites for the mirrors. The first match applies.
    pub rewrites: Vec<Rewrite>,
    /// As an entry in [`RegistrySettings::insecure`].
    pub insecure: Option<bool>,
    /// PEM file with CA certificates, or with the server's own certificate.
    pub ca_file: Option<PathBuf>,
    /// Accept any server certificate.
    pub skip_verify: Option<bool>,
    /// PEM file with a client certificate chain.
    pub cert_file: Option<PathBuf>,
    /// PEM file with the client certificate's key. Default: `cert_file`.
    pub key_file: Option<PathBuf>,
    /// User name of the node. Without it, the password is an identity token.
    pub username: Option<String>,
    /// Password of the node.
    pub password: Option<Password>,
    /// File with the password. It takes precedence over `password`.
    pub password_file: Option<PathBuf>,
}

/// A password that `Debug` does not print.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

/// The address of a mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorUrl {
    /// `None` if the address has no scheme.
    plain_http: Option<bool>,
    host: String,
    /// The API root, without a trailing slash.
    path: String,
}

impl MirrorUrl {
    /// Parses `[scheme://]host[:port][/path]`. A path replaces `/v2`.
    ///
    /// # Errors
    /// The reason. It does not repeat the text, which may contain a password.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (plain_http, rest) = match text.trim().split_once("://") {
            None => (None, text.trim()),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (Some(true), rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (Some(false), rest),
            Some(_) => return Err("a mirror's scheme must be http or https".to_owned()),
        };
        if rest.contains(['@', '?', '#']) {
            return Err(
                "a mirror's URL must have no credentials or query; set username and password for its host".into()
            );
        }
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let host = registry_name(host).filter(|host| host != ANY_REGISTRY);
        let host = host.ok_or("a mirror must be a URL such as https://mirror.example:5000")?;
        let path = Some(path.trim_matches('/')).filter(|path| !path.is_empty()).unwrap_or("v2");
        Ok(Self { plain_http, host, path: format!("/{path}") })
    }
}

/// A regular expression for a repository name, and its replacement.
#[derive(Debug, Clone)]
pub struct Rewrite {
    pattern: Regex,
    replacement: String,
}

impl Rewrite {
    /// Compiles `pattern`. `replacement` may refer to groups as `$1` or `${1}`.
    pub fn new(pattern: &str, replacement: &str) -> Result<Self, String> {
        let compiled = RegexBuilder::new(pattern).unicode(false).build();
        let compiled = compiled.map_err(|_| format!("the rewrite pattern {pattern:?} is not a regular expression"))?;
        Ok(Self { pattern: compiled, replacement: replacement.to_owned() })
    }

    fn apply(&self, repository: &str) -> Option<String> {
        let repository = Some(repository.as_bytes()).filter(|repository| self.pattern.is_match(repository))?;
        Some(String::from_utf8_lossy(&self.pattern.replace_all(repository, self.replacement.as_bytes())).into_owned())
    }
}

impl PartialEq for Rewrite {
    fn eq(&self, other: &Self) -> bool {
        self.pattern.as_str() == other.pattern.as_str() && self.replacement == other.replacement
    }
}

impl Eq for Rewrite {}

/// A repository on a registry or on a mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// The name under which its settings and credentials are looked up.
    pub host: String,
    /// The repository, after rewrites.
    pub repository: String,
    /// The registry that this endpoint mirrors; `None` for the registry itself.
    pub mirror_of: Option<String>,
    pub scheme: Scheme,
    path: String,
}

/// How an endpoint is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheme {
    Https,
    Http,
    /// Plain HTTP, and HTTPS if the server rejects that.
    HttpThenHttps,
}

impl Endpoint {
    /// The URL of `path` below the repository.
    pub fn url(&self, plain_http: bool, path: &str) -> Option<Url> {
        let scheme = if plain_http { "http" } else { "https" };
        let host = if self.host == DEFAULT_REGISTRY { DOCKER_HUB_HOST } else { &self.host };
        let mut url: Url = format!("{scheme}://{host}{}/{}/{path}", self.path, self.repository).parse().ok()?;
        if let Some(registry) = &self.mirror_of {
            // Mirrors of several registries select the upstream by this parameter.
            url.query_pairs_mut().append_pair("ns", registry);
        }
        Some(url)
    }
}

impl RegistryHost {
    /// Fills what is not set from a lower layer. Files and credentials that belong together come from one layer.
    pub(super) fn inherit(&mut self, lower: Self) {
        if self.mirrors.is_none() {
            self.mirrors = lower.mirrors;
            self.rewrites.extend(lower.rewrites);
        }
        self.fallback = self.fallback.or(lower.fallback);
        self.insecure = self.insecure.or(lower.insecure);
        if self.ca_file.is_none() && self.skip_verify.is_none() {
            (self.ca_file, self.skip_verify) = (lower.ca_file, lower.skip_verify);
        }
        if self.cert_file.is_none() {
            (self.cert_file, self.key_file) = (lower.cert_file, lower.key_file);
        }
        if self.password.is_none() && self.password_file.is_none() {
            (self.username, self.password, self.password_file) = (lower.username, lower.password, lower.password_file);
        }
    }

    pub(super) fn has_tls_settings(&self) -> bool {
        self.ca_file.is_some() || self.cert_file.is_some() || self.skip_verify == Some(true)
    }
}

impl RegistrySettings {
    /// The table of exactly this host. `host` and `host:443` are the same.
    pub(super) fn own_table(&self, host: &str) -> Option<&RegistryHost> {
        let other = host.strip_suffix(":443").map_or_else(|| format!("{host}:443"), str::to_owned);
        self.hosts.get(host).or_else(|| self.hosts.get(&other))
    }

    /// The effective settings of a host. Credentials never come from the `*` table.
    pub(super) fn host(&self, host: &str) -> RegistryHost {
        let mut settings = self.own_table(host).cloned().unwrap_or_default();
        if self.insecure.iter().filter_map(|entry| registry_name(entry)).any(|entry| entry == host) {
            settings.insecure = Some(true);
        }
        let any = self.hosts.get(ANY_REGISTRY).cloned().unwrap_or_default();
        settings.inherit(RegistryHost { username: None, password: None, password_file: None, ..any });
        settings
    }

    /// Whether a setting names `host`, or the `*` table gives it a mirror.
    pub(super) fn configures(&self, host: &str) -> bool {
        self.own_table(host).is_some()
            || self.insecure.iter().filter_map(|entry| registry_name(entry)).any(|entry| entry == host)
            || self.host(host).mirrors.is_some_and(|mirrors| !mirrors.is_empty())
    }

    /// The endpoints that may serve an image, in the order in which they are tried.
    pub(super) fn endpoints(&self, image: &Reference) -> Vec<Endpoint> {
        let registry = registry_name(&image.registry).unwrap_or_else(|| image.registry.clone());
        let settings = self.host(&registry);
        let rewritten = settings.rewrites.iter().find_map(|rewrite| rewrite.apply(&image.repository));
        let mirror = |mirror: &MirrorUrl| Endpoint {
            host: mirror.host.clone(),
            repository: rewritten.clone().unwrap_or_else(|| image.repository.clone()),
            mirror_of: (mirror.host != registry).then(|| registry.clone()),
            scheme: match mirror.plain_http {
                Some(true) => Scheme::Http,
                Some(false) => Scheme::Https,
                None => self.scheme(&mirror.host),
            },
            path: mirror.path.clone(),
        };
        let mut endpoints: Vec<Endpoint> = settings.mirrors.iter().flatten().map(mirror).collect();
        let upstream = Endpoint {
            scheme: self.scheme(&registry),
            host: registry.clone(),
            repository: image.repository.clone(),
            mirror_of: None,
            path: "/v2".to_owned(),
        };
        let is_listed =
            endpoints.iter().any(|listed| Endpoint { scheme: upstream.scheme, ..listed.clone() } == upstream);
        if endpoints.is_empty() || (settings.fallback != Some(false) && !is_listed) {
            endpoints.push(upstream);
        }
        endpoints
    }

    fn scheme(&self, host: &str) -> Scheme {
        let expects_tls = self.own_table(host).is_some_and(RegistryHost::has_tls_settings);
        if self.host(host).insecure == Some(true) || (is_loopback(host) && !expects_tls) {
            Scheme::HttpThenHttps
        } else {
            Scheme::Https
        }
    }
}

/// The canonical form of a registry's name: lower case, without scheme, and `docker.io` for all names of Docker Hub.
/// Returns `None` if `text` is not `host`, `host:port` or `*`.
pub fn registry_name(text: &str) -> Option<String> {
    let text = text.trim().to_ascii_lowercase();
    let name = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")).unwrap_or(&text);
    match name.trim_end_matches('/') {
        ANY_REGISTRY => Some(ANY_REGISTRY.to_owned()),
        "index.docker.io" | "index.docker.io/v1" | DOCKER_HUB_HOST => Some(DEFAULT_REGISTRY.to_owned()),
        name if name.contains(['/', '@', '?', '#', '*', '\\']) => None,
        name => Url::parse(&format!("https://{name}/")).is_ok().then(|| name.to_owned()),
    }
}

/// Whether `host` or `host:port` is on this machine.
pub(super) fn is_loopback(registry: &str) -> bool {
    let host = match registry.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|b| b.is_ascii_digit()) => host,
        _ => registry,
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_is_configured_by_its_own_table_or_a_mirror_for_all() {
        for (table, has_mirror, expected) in
            [("shoal.local", false, true), ("*", true, true), ("*", false, false), ("docker.io", true, false)]
        {
            let mirrors = has_mirror.then(|| vec![MirrorUrl::parse("https://mirror.example").unwrap()]);
            let mut settings = RegistrySettings::default();
            settings.hosts.insert(table.to_owned(), RegistryHost { mirrors, ..RegistryHost::default() });
            assert_eq!(settings.configures("shoal.local"), expected, "{table}");
        }
    }
}

//! The static records, rewrites and stub domains of cluster DNS, and their parser.
//!
//! The API server validates with this parser (`kube::dns_config`), and the edge process serves its result.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// Maximum number of stub domains. Each has its own cache and query limit on every node.
const MAX_STUB_DOMAINS: usize = 64;
/// Maximum number of servers of a stub domain.
const MAX_STUB_SERVERS: usize = 15;
/// Maximum length of a name in text form (RFC 1035).
pub const MAX_NAME_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;
const DNS_PORT: u16 = 53;

/// The valid entries of the ConfigMap. Names are in lower case and have no trailing dot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsConfig {
    /// Static addresses by name.
    pub hosts: NamePatterns<Vec<IpAddr>>,
    /// The exact names of `hosts` by address, for PTR queries.
    pub host_names: BTreeMap<IpAddr, Vec<String>>,
    /// Rewrite targets. A target that starts with `*.` keeps the labels that the source's wildcard matched.
    pub rewrites: NamePatterns<String>,
    /// Upstream servers by domain. The empty domain is the root.
    pub stub_domains: BTreeMap<String, Vec<SocketAddr>>,
}

/// Values by exact name and by wildcard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamePatterns<T> {
    /// By the whole name.
    pub exact: BTreeMap<String, T>,
    /// By the domain after `*.`.
    pub wildcards: BTreeMap<String, T>,
}

/// A key or line that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidEntry {
    /// The key in `data`.
    pub key: String,
    /// The line, or the key if that is unknown.
    pub text: String,
    /// The cause, with the line number.
    pub reason: String,
}

impl DnsConfig {
    /// Parses the `data` of the ConfigMap. Invalid lines are left out and returned.
    pub fn parse<'a>(data: impl IntoIterator<Item = (&'a str, &'a str)>) -> (Self, Vec<InvalidEntry>) {
        let mut config = Self::default();
        let mut invalid = Vec::new();
        for (key, text) in data {
            let mut reject = |text: &str, reason: String| {
                invalid.push(InvalidEntry { key: key.to_owned(), text: text.to_owned(), reason });
            };
            let add = match key {
                "hosts" => Self::add_host,
                "rewrites" => Self::add_rewrite,
                "stubDomains" => Self::add_stub_domain,
                _ => {
                    reject(key, "unknown key; the supported keys are hosts, rewrites and stubDomains".to_owned());
                    continue;
                }
            };
            for (index, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
                let entry = line.split('#').next().unwrap_or_default();
                let words: Vec<&str> = entry.split_whitespace().collect();
                if !words.is_empty()
                    && let Err(reason) = add(&mut config, &words)
                {
                    reject(entry.trim(), format!("line {}: {reason}", index + 1));
                }
            }
        }
        (config, invalid)
    }

    /// The longest stub domain that contains `name`.
    pub fn stub_domain_of(&self, name: &str) -> Option<&str> {
        let mut domains = std::iter::once(name).chain(parent_domains(name)).chain([""]);
        domains.find_map(|domain| self.stub_domains.get_key_value(domain)).map(|(domain, _)| domain.as_str())
    }

    fn add_host(&mut self, words: &[&str]) -> Result<(), String> {
        const FORMAT: &str = "expected ADDRESS NAME..., as in \"192.0.2.7 nas.example.com\"";
        let [address, names @ ..] = words else { return Err(FORMAT.to_owned()) };
        let address: IpAddr = address.parse().map_err(|_| format!("{address:?} is not an IP address; {FORMAT}"))?;
        if names.is_empty() {
            return Err(FORMAT.to_owned());
        }
        let patterns = names.iter().map(|name| parse_pattern(name)).collect::<Result<Vec<_>, _>>()?;
        for pattern in patterns {
            let (table, name) = self.hosts.table_of(&pattern);
            let addresses = table.entry(name.to_owned()).or_default();
            if addresses.contains(&address) {
                continue;
            }
            addresses.push(address);
            if !is_wildcard(&pattern) {
                self.host_names.entry(address).or_default().push(pattern);
            }
        }
        Ok(())
    }

    fn add_rewrite(&mut self, words: &[&str]) -> Result<(), String> {
        let [source, target] = words else {
            return Err("expected NAME TARGET, as in \"git.example.com gitea.git.svc.cluster.local\"".to_owned());
        };
        let source = parse_pattern(source)?;
        let target = parse_pattern(target)?;
        if is_wildcard(&target) && !is_wildcard(&source) {
            return Err("the target may start with \"*.\" only if the name does".to_owned());
        }
        let (table, name) = self.rewrites.table_of(&source);
        if table.contains_key(name) {
            return Err(format!("{source} already has a rewrite"));
        }
        table.insert(name.to_owned(), target);
        Ok(())
    }

    fn add_stub_domain(&mut self, words: &[&str]) -> Result<(), String> {
        let Some((domain, servers)) = words.split_first().filter(|(_, servers)| !servers.is_empty()) else {
            return Err("expected DOMAIN SERVER..., as in \"corp.example 192.0.2.53 192.0.2.54:5353\"".to_owned());
        };
        if is_wildcard(domain) {
            return Err("a stub domain includes its subdomains; remove \"*.\"".to_owned());
        }
        let name = if *domain == "." { String::new() } else { parse_name(domain)? };
        if self.stub_domains.contains_key(&name) {
            return Err(format!("{domain} is already a stub domain; list all its servers on one line"));
        }
        if self.stub_domains.len() >= MAX_STUB_DOMAINS {
            return Err(format!("at most {MAX_STUB_DOMAINS} stub domains are supported"));
        }
        if servers.len() > MAX_STUB_SERVERS {
            return Err(format!("a stub domain may have at most {MAX_STUB_SERVERS} servers"));
        }
        let servers = servers.iter().map(|server| parse_server(server)).collect::<Result<_, _>>()?;
        self.stub_domains.insert(name, servers);
        Ok(())
    }
}

impl<T> NamePatterns<T> {
    /// The longest wildcard domain above `name`, and its value.
    pub fn wildcard_of<'a>(&self, name: &'a str) -> Option<(&'a str, &T)> {
        if self.wildcards.is_empty() {
            return None;
        }
        parent_domains(name).find_map(|domain| Some((domain, self.wildcards.get(domain)?)))
    }

    /// The table that holds `pattern`, and its key there.
    fn table_of<'a>(&mut self, pattern: &'a str) -> (&mut BTreeMap<String, T>, &'a str) {
        match pattern.strip_prefix("*.") {
            Some(domain) => (&mut self.wildcards, domain),
            None => (&mut self.exact, pattern),
        }
    }
}

/// `b.c` and `c` for `a.b.c`.
fn parent_domains(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(name), |name| name.split_once('.').map(|(_, parent)| parent)).skip(1)
}

fn is_wildcard(pattern: &str) -> bool {
    pattern.starts_with("*.")
}

fn parse_pattern(text: &str) -> Result<String, String> {
    match text.strip_prefix("*.") {
        Some(domain) => Ok(format!("*.{}", parse_name(domain)?)),
        None => parse_name(text),
    }
}

fn parse_name(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    if name.parse::<IpAddr>().is_ok() {
        return Err(format!("{text:?} is an IP address, but a DNS name is expected"));
    }
    let is_label = |label: &str| {
        (1..=MAX_LABEL_BYTES).contains(&label.len())
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    if name.len() > MAX_NAME_BYTES || !name.split('.').all(is_label) {
        return Err(format!(
            "{text:?} is not a DNS name: use labels of 1 to {MAX_LABEL_BYTES} letters, digits, '-' or '_', \
             at most {MAX_NAME_BYTES} characters in all"
        ));
    }
    Ok(name.to_ascii_lowercase())
}

fn parse_server(text: &str) -> Result<SocketAddr, String> {
    let with_default_port = || text.parse().ok().map(|address| SocketAddr::new(address, DNS_PORT));
    let server = text.parse().ok().or_else(with_default_port);
    server
        .filter(|server| server.port() != 0 && !server.ip().is_unspecified() && !server.ip().is_multicast())
        .ok_or_else(|| {
            format!("{text:?} is not a server address; use 192.0.2.53, 192.0.2.53:5353 or [2001:db8::53]:5353")
        })
}

//! Reads the CoreDNS directives `hosts`, `rewrite`, `template` and `forward` as entries of Shoal's DNS ConfigMap.

use shoal_node::net::names::is_within;
use std::net::{IpAddr, SocketAddr};

/// Maximum nesting of blocks. A server block with a plugin's options has two levels.
const MAX_DEPTH: usize = 8;
/// Plugins that do not change the records of a response, or whose function is built in.
const BUILT_IN_PLUGINS: [&str; 13] = [
    "autopath",
    "bufsize",
    "cache",
    "debug",
    "errors",
    "health",
    "kubernetes",
    "loadbalance",
    "log",
    "loop",
    "prometheus",
    "ready",
    "reload",
];
/// Options of `forward` that do not change which server resolves a name.
const FORWARD_TUNING: [&str; 6] = ["expire", "health_check", "max_concurrent", "max_fails", "policy", "prefer_udp"];
/// The file in which k3s lists its nodes. It is a key of the ConfigMap, and is read separately.
const NODE_HOSTS: &str = "/etc/coredns/NodeHosts";

/// One line of the ConfigMap `cluster-dns`. A name can start with `*.`.
pub(super) enum DnsEntry {
    Host { name: String, address: IpAddr },
    Rewrite { name: String, target: String },
    Stub { domain: String, servers: Vec<SocketAddr> },
}

/// The result for one file.
#[derive(Default)]
pub(super) struct Corefile {
    pub entries: Vec<DnsEntry>,
    /// The line and plugin name of each directive without an equivalent. Arguments can be credentials, and are omitted.
    pub unsupported: Vec<(usize, String)>,
}

/// A line of words, with the block that follows it.
#[derive(Default)]
struct Directive<'a> {
    line: usize,
    words: Vec<&'a str>,
    block: Vec<Self>,
}

impl Corefile {
    /// Reads server blocks or, if `is_override`, the directives of the default server. `None` if braces do not match.
    pub fn read(text: &str, is_override: bool) -> Option<Self> {
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        let mut file = Self::default();
        for directive in parse(&text)? {
            if is_override || directive.block.is_empty() {
                file.add(&directive, &[String::new()]);
            } else if let Some(zones) = directive.words.iter().copied().map(zone_of).collect::<Option<Vec<_>>>() {
                directive.block.iter().for_each(|plugin| file.add(plugin, &zones));
            } else {
                file.unsupported.push((directive.line, "server".to_owned()));
            }
        }
        Some(file)
    }

    fn add(&mut self, directive: &Directive<'_>, zones: &[String]) {
        let Some((&plugin, arguments)) = directive.words.split_first() else { return };
        let block = directive.block.as_slice();
        let entries = match (plugin, arguments) {
            ("hosts", [] | [NODE_HOSTS]) => hosts(block, zones),
            ("hosts", _) => {
                // The file cannot be read here, but the inline entries apply too.
                self.entries.extend(hosts(block, zones).unwrap_or_default());
                None
            }
            ("rewrite", _) => rewrite(arguments, block, zones),
            ("template", ["IN" | "ANY", "A" | "AAAA" | "CNAME" | "ANY", own @ ..]) => template(own, block, zones),
            ("forward", [from, servers @ ..]) => forward(from, servers, block, zones),
            ("import", [path]) if path.contains("custom/") => Some(Vec::new()),
            _ => BUILT_IN_PLUGINS.contains(&plugin).then(Vec::new),
        };
        match entries {
            Some(entries) => self.entries.extend(entries),
            None => self.unsupported.push((directive.line, plugin.to_owned())),
        }
    }
}

fn parse(text: &str) -> Option<Vec<Directive<'_>>> {
    let mut open = vec![Directive::default()];
    for (index, line) in text.lines().enumerate() {
        let empty = || Directive { line: index + 1, ..Directive::default() };
        let mut current = empty();
        for word in split_words(line) {
            match word {
                "{" if open.len() > MAX_DEPTH => return None,
                "{" => open.push(std::mem::replace(&mut current, empty())),
                "}" => {
                    let mut closed = open.pop()?;
                    if !current.words.is_empty() {
                        closed.block.push(std::mem::replace(&mut current, empty()));
                    }
                    open.last_mut()?.block.push(closed);
                }
                _ => current.words.push(word),
            }
        }
        if !current.words.is_empty() {
            open.last_mut()?.block.push(current);
        }
    }
    let root = open.pop()?;
    open.is_empty().then_some(root.block)
}

fn split_words(line: &str) -> Vec<&str> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() && !rest.starts_with('#') {
        let (word, tail) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
            None => rest.split_at(rest.find(|next: char| next.is_whitespace() || next == '#').unwrap_or(rest.len())),
        };
        words.push(word);
        rest = tail.trim_start();
    }
    words
}

fn hosts(block: &[Directive<'_>], zones: &[String]) -> Option<Vec<DnsEntry>> {
    let mut entries = Vec::new();
    for line in block {
        let (first, names) = line.words.split_first()?;
        if !["fallthrough", "no_reverse", "reload", "ttl"].contains(first) {
            let address: IpAddr = first.parse().ok()?;
            // The plugin has no wildcards, so such a name never matched.
            let names =
                names.iter().filter(|name| !name.contains('*')).flat_map(|name| restrict(&normalize(name), zones));
            entries.extend(names.map(|name| DnsEntry::Host { name, address }));
        }
    }
    Some(entries)
}

fn rewrite(arguments: &[&str], block: &[Directive<'_>], zones: &[String]) -> Option<Vec<DnsEntry>> {
    let mut words = arguments.to_vec();
    for line in block {
        words.extend_from_slice(&line.words);
    }
    // Shoal always returns the records under the queried name, which is the purpose of an `answer` rule.
    let rule = words.split(|word| *word == "answer").next()?;
    let rule = match rule {
        ["stop" | "continue", rest @ ..] => rest,
        _ => rule,
    };
    let pairs: Vec<(String, String)> = match rule {
        ["name", name, target] | ["name", "exact", name, target] if !name.contains('*') => {
            vec![(normalize(name), normalize(target))]
        }
        ["name", "suffix" | "substring", name, target] if name.starts_with('.') == target.starts_with('.') => {
            let below = (format!("*.{}", normalize(name)), format!("*.{}", normalize(target)));
            if name.starts_with('.') { vec![below] } else { vec![(normalize(name), normalize(target)), below] }
        }
        ["name", "regex", pattern, target] => {
            let captures_labels =
                ["(.*)", "(.+)"].iter().any(|group| pattern.trim_start_matches('^').starts_with(*group));
            let target = match target.strip_prefix("{1}.") {
                Some(domain) if captures_labels => format!("*.{}", normalize(domain)),
                _ if target.contains('{') => return None,
                _ => normalize(target),
            };
            names_of_pattern(pattern)?.into_iter().map(|name| (name, target.clone())).collect()
        }
        _ => return None,
    };
    let mut entries = Vec::new();
    for (pattern, target) in pairs {
        for name in restrict(&pattern, zones) {
            if name != pattern && target.starts_with('*') {
                return None;
            }
            entries.push(DnsEntry::Rewrite { name, target: target.clone() });
        }
    }
    Some(entries)
}

fn template(own_zones: &[&str], block: &[Directive<'_>], zones: &[String]) -> Option<Vec<DnsEntry>> {
    let mut names: Vec<String> = Vec::new();
    let mut answers: Vec<&str> = Vec::new();
    for line in block {
        match line.words.as_slice() {
            ["match", pattern] => names.extend(names_of_pattern(pattern)?),
            ["answer", records @ ..] => answers.extend_from_slice(records),
            ["fallthrough" | "upstream", ..] => {}
            _ => return None,
        }
    }
    if names.is_empty() {
        names.push("*.".to_owned());
    }
    if !own_zones.is_empty() {
        let own_zones: Vec<String> = own_zones.iter().copied().map(normalize).collect();
        names = names.iter().flat_map(|name| restrict(name, &own_zones)).collect();
    }
    let mut entries = Vec::new();
    for name in names.iter().flat_map(|name| restrict(name, zones)) {
        for answer in &answers {
            let name = name.clone();
            entries.push(match answer.split_whitespace().collect::<Vec<_>>().as_slice() {
                [.., "A" | "AAAA", address] => DnsEntry::Host { name, address: address.parse().ok()? },
                [.., "CNAME", target] => DnsEntry::Rewrite { name, target: normalize(target) },
                _ => return None,
            });
        }
    }
    (!answers.is_empty()).then_some(entries)
}

fn forward(from: &str, servers: &[&str], block: &[Directive<'_>], zones: &[String]) -> Option<Vec<DnsEntry>> {
    if matches!(servers, ["/etc/resolv.conf"]) {
        return Some(Vec::new());
    }
    if !block.iter().all(|line| line.words.first().is_some_and(|option| FORWARD_TUNING.contains(option))) {
        return None;
    }
    let servers: Vec<SocketAddr> = servers.iter().copied().map(server_of).collect::<Option<_>>()?;
    let patterns = restrict(&format!("*.{}", normalize(from)), zones);
    let domains = patterns.iter().filter_map(|pattern| pattern.strip_prefix("*."));
    let domains = domains.map(|domain| if domain.is_empty() { "." } else { domain });
    Some(domains.map(|domain| DnsEntry::Stub { domain: domain.to_owned(), servers: servers.clone() }).collect())
}

/// The names that a regular expression stands for, if it is one name or all names below a domain.
fn names_of_pattern(pattern: &str) -> Option<Vec<String>> {
    let plain = pattern.trim_start_matches('^').trim_end_matches('$').replace("\\.", ".").replace("[.]", ".");
    let plain = plain.trim_end_matches(".?");
    if plain == ".*" {
        return Some(vec!["*.".to_owned()]);
    }
    let after = |prefixes: &[&str]| prefixes.iter().find_map(|prefix| plain.strip_prefix(*prefix)).map(normalize);
    let (domain, prefixes) = if let Some(domain) = after(&["(.*).", "(.+).", ".*.", ".+."]) {
        (domain, vec!["*."])
    } else if let Some(domain) = after(&["(.*.)?", "(.+.)?", "(^|.)"]) {
        (domain, vec!["", "*."])
    } else {
        (normalize(plain), vec![""])
    };
    let is_literal = domain.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    is_literal.then(|| prefixes.iter().map(|prefix| format!("{prefix}{domain}")).collect())
}

/// The part of a name or wildcard that lies within `zones`. The empty zone is the root, and `*.` is every name.
fn restrict(name: &str, zones: &[String]) -> Vec<String> {
    if zones.iter().any(|zone| zone.is_empty() || is_within(name, zone)) {
        return vec![name.to_owned()];
    }
    let Some(domain) = name.strip_prefix("*.") else { return Vec::new() };
    let below = zones.iter().filter(|zone| domain.is_empty() || is_within(zone, domain));
    below.flat_map(|zone| [zone.clone(), format!("*.{zone}")]).collect()
}

/// The zone of a server block; `None` for a snippet, an address range, or another protocol or port.
fn zone_of(word: &str) -> Option<String> {
    let zone = word.trim_end_matches(',').trim_start_matches("dns://").trim_end_matches(":53");
    (!zone.contains([':', '/', '('])).then(|| normalize(zone))
}

fn server_of(word: &str) -> Option<SocketAddr> {
    let text = word.trim_start_matches("dns://");
    text.parse().ok().or_else(|| text.parse().ok().map(|address| SocketAddr::new(address, 53)))
}

fn normalize(name: &str) -> String {
    name.trim_matches('.').to_ascii_lowercase()
}

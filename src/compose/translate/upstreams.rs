//! Finds the services behind an nginx. It resolves their names only when it starts, so they need a cluster IP.

use std::collections::BTreeSet;

use super::draft::ServiceDraft;
use super::facts::LocalContent;

/// If a mounted nginx configuration forwards to one of `names`: every port that the project writes after these names.
pub(super) fn find_ports(draft: &ServiceDraft<'_>, names: &[&str]) -> BTreeSet<u16> {
    let mut files = Vec::new();
    for content in draft.facts.files.values() {
        match content {
            LocalContent::File(file) => files.push(file),
            LocalContent::Directory(directory) => files.extend(directory.values()),
            _ => {}
        }
    }
    let mut texts: Vec<_> = files.iter().filter_map(|file| std::str::from_utf8(&file.bytes).ok()).collect();
    texts.extend(draft.root.get("configs").children().iter().filter_map(|config| config.get("content").value.as_str()));
    let configurations = texts.iter().filter(|text| text.contains("_pass") || text.contains("upstream"));
    let lines = configurations.flat_map(|text| text.lines()).filter_map(|line| line.split('#').next());
    let upstreams = lines.flat_map(|line| line.split([';', '{', '}'])).filter_map(parse_upstream);
    let mut ports: BTreeSet<_> = upstreams.filter(|(host, _)| names.contains(host)).map(|(_, port)| port).collect();
    if !ports.is_empty() {
        let services = draft.root.get("services").value.to_string();
        for text in texts.into_iter().chain([services.as_str()]) {
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_.:".contains(c));
            let addresses = words.filter_map(|word| word.split_once(':')).filter(|(host, _)| names.contains(host));
            ports.extend(addresses.filter_map(|(_, port)| port.parse::<u16>().ok()));
        }
    }
    ports.remove(&0);
    ports
}

/// Warns if a service that looks like nginx depends on this one, which has no cluster IP.
pub(super) fn warn_of_stale_address(draft: &ServiceDraft<'_>) {
    for other in draft.root.get("services").children() {
        let hints = ["image", "build.dockerfile"].map(|key| other.at(key).value.as_str().unwrap_or_default());
        let is_nginx = hints.into_iter().chain([other.name()]).any(|hint| hint.contains("nginx"));
        let is_built_proxy = other.get("build").is_set() && other.name().contains("proxy");
        let dependency = other.get("depends_on").get(draft.service.name());
        let is_server = *dependency.get("condition").value != "service_completed_successfully";
        if (is_nginx || is_built_proxy) && dependency.is_set() && is_server {
            dependency.note("its address changes with its pod; if nginx forwards to it, list its ports in expose");
        }
    }
}

fn parse_upstream(directive: &str) -> Option<(&str, u16)> {
    let mut words = directive.split_whitespace();
    words.next().filter(|name| *name == "server" || name.ends_with("_pass"))?;
    let url = words.next()?.trim_matches(['"', '\'']);
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let address = rest.split('/').next()?;
    let (host, port) = address.split_once(':').unwrap_or((address, if scheme == "https" { "443" } else { "80" }));
    Some((host, port.parse().ok()?))
}

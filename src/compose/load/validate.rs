//! Checks the merged model: required keys, contradictions, undefined references and dependency cycles.

use std::collections::{BTreeMap, BTreeSet};

use super::node::ComposeNode;
use crate::project::Diagnostic;

pub(super) const RESOURCE_SECTIONS: [&str; 5] = ["networks", "volumes", "secrets", "configs", "models"];
const MAX_SERVICES: usize = 1000;
/// Keys of a service that set the same thing.
const SYNONYMS: [(&str, &str); 5] = [
    ("scale", "deploy.replicas"),
    ("cpus", "deploy.resources.limits.cpus"),
    ("mem_limit", "deploy.resources.limits.memory"),
    ("pids_limit", "deploy.resources.limits.pids"),
    ("mem_reservation", "deploy.resources.reservations.memory"),
];

/// The offending node, and a message without the name of its service or resource.
type Violation<'a> = (&'a ComposeNode, String);

/// `disabled` is the sorted list of the services without an active profile.
pub(super) fn check(root: &ComposeNode, disabled: &[String]) -> Result<(), Diagnostic> {
    let services = root.at("services");
    match services.entries().len() + disabled.len() {
        0 => return Err(root.source.diagnostic("the Compose file defines no services")),
        1..=MAX_SERVICES => {}
        _ => return Err(services.source.diagnostic(format!("the project has more than {MAX_SERVICES} services"))),
    }
    let mut containers = BTreeMap::new();
    for section in ["services", "volumes", "secrets", "configs"] {
        for (name, node) in root.at(section).entries() {
            let is_valid = name.chars().all(|character| character.is_ascii_alphanumeric() || "._-".contains(character));
            let container = node.at("container_name");
            let result = if name.is_empty() || !is_valid {
                Err((node, "a name may contain only letters, digits, `.`, `_` and `-`".into()))
            } else if section != "services" {
                check_resource(section, node)
            } else if !container.text().is_empty()
                && let Some(other) = containers.insert(container.text(), name)
            {
                Err((container, format!("service {other} has the same container_name")))
            } else {
                check_service(node)
                    .and_then(|()| check_lists(node))
                    .and_then(|()| check_references(root, node, disabled))
            };
            result.map_err(|(node, message)| node.source.diagnostic(format!("{section}.{name}: {message}")))?;
        }
    }
    let mut visited = BTreeSet::new();
    services.entries().try_for_each(|(name, _)| check_cycles(services, name, &mut Vec::new(), &mut visited))
}

/// The names of a top-level section that a service uses.
pub(super) fn references<'a>(service: &'a ComposeNode, section: &str) -> Vec<(&'a str, &'a ComposeNode)> {
    let mut found: Vec<_> = service.at(section).entries().map(|(name, node)| (name.as_str(), node)).collect();
    for item in service.at(section).items().iter().chain(service.at("build").at(section).items()) {
        let source = item.at("source").text();
        if section != "volumes" || (item.at("type").text() == "volume" && !source.is_empty()) {
            found.push((source, item));
        }
    }
    found
}

fn check_service(service: &ComposeNode) -> Result<(), Violation<'_>> {
    let has = |path| !service.at(path).text().is_empty() || service.at(path).entries().len() > 0;
    if !has("image") && !has("build") && !has("provider") {
        return Err((service, "image or build is required".into()));
    }
    for (first, second) in [("network_mode", "networks"), ("build.dockerfile", "build.dockerfile_inline")] {
        if has(first) && has(second) {
            return Err((service.at(first), format!("{first} and {second} are mutually exclusive")));
        }
    }
    for (first, second) in SYNONYMS {
        let values = service.at(first).scalar_text().zip(service.at(second).scalar_text());
        if values.is_some_and(|(left, right)| left != right) {
            return Err((service.at(first), format!("{first} and {second} have different values")));
        }
    }
    let replicas = service.get("scale").unwrap_or(service.at("deploy.replicas"));
    if has("container_name") && replicas.to_json().as_u64() > Some(1) {
        return Err((replicas, "a service with container_name can have only one replica".into()));
    }
    match service.at("healthcheck.test").items().first() {
        Some(kind) if !matches!(kind.text(), "CMD" | "CMD-SHELL" | "NONE") => {
            Err((kind, "healthcheck.test must start with CMD, CMD-SHELL or NONE".into()))
        }
        _ => Ok(()),
    }
}

fn check_lists(service: &ComposeNode) -> Result<(), Violation<'_>> {
    for (list, key) in [("ports", "target"), ("volumes", "type"), ("volumes", "target"), ("devices", "source")] {
        let is_incomplete = |item: &&ComposeNode| item.at(key).scalar_text().is_none_or(|value| value.is_empty());
        if let Some(item) = service.at(list).items().iter().find(is_incomplete) {
            return Err((item, format!("{key} is required in each item of {list}")));
        }
    }
    let mut targets = BTreeSet::new();
    targets.extend(service.at("tmpfs").items().iter().filter_map(|tmpfs| tmpfs.text().split(':').next()));
    for mount in service.at("volumes").items() {
        if mount.at("type").text() == "bind" && mount.at("source").text().is_empty() {
            return Err((mount, "source is required in a bind mount".into()));
        }
        if targets.contains(mount.at("target").text()) {
            return Err((mount, format!("both volumes and tmpfs mount {}", mount.at("target").text())));
        }
    }
    Ok(())
}

fn check_references<'a>(
    root: &ComposeNode,
    service: &'a ComposeNode,
    disabled: &[String],
) -> Result<(), Violation<'a>> {
    for section in RESOURCE_SECTIONS {
        for (name, node) in references(service, section) {
            if root.at(section).get(name).is_none() {
                let kind = section.trim_end_matches('s');
                return Err((node, format!("undefined {kind} {name:?}; declare it under the top-level key {section}")));
            }
        }
    }
    for (name, node) in service.at("depends_on").entries().filter(|(name, _)| root.at("services").get(name).is_none()) {
        if disabled.binary_search(name).is_err() {
            return Err((node, format!("depends on undefined service {name:?}")));
        }
        if node.at("required").as_bool() == Some(true) {
            return Err((node, format!("depends on service {name:?}, whose profile is not active; pass --profile")));
        }
    }
    Ok(())
}

fn check_resource<'a>(section: &str, resource: &'a ComposeNode) -> Result<(), Violation<'a>> {
    let count = |keys: [&str; 3]| keys.iter().filter(|key| resource.get(key).is_some()).count();
    let is_external = resource.at("external").as_bool() == Some(true);
    let lacks_source = !is_external && count(["file", "environment", "content"]) != 1;
    let message = match section {
        "volumes" if is_external && count(["driver", "driver_opts", "labels"]) > 0 => {
            "an external volume can have only a name"
        }
        "secrets" if lacks_source => "exactly one of file and environment is required",
        "configs" if lacks_source => "exactly one of file, environment and content is required",
        _ => return Ok(()),
    };
    Err((resource, message.into()))
}

fn check_cycles<'a>(
    services: &'a ComposeNode,
    name: &'a str,
    chain: &mut Vec<&'a str>,
    visited: &mut BTreeSet<&'a str>,
) -> Result<(), Diagnostic> {
    let Some(service) = services.get(name).filter(|_| visited.insert(name)) else { return Ok(()) };
    chain.push(name);
    for (next, node) in service.at("depends_on").entries() {
        if let Some(start) = chain.iter().position(|earlier| earlier == next) {
            return Err(node
                .source
                .diagnostic(format!("dependency cycle: {} -> {next}", chain.split_off(start).join(" -> "))));
        }
        check_cycles(services, next, chain, visited)?;
    }
    chain.pop();
    Ok(())
}

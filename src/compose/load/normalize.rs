//! Completes the merged model with the values that Compose implies.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};
use shoal_model::sort::{CollectTree, SharedSort};

use super::interpolate::Variables;
use super::merge::deduplicate;
use super::node::{ComposeNode, Data};
use super::paths;
use super::reader::{FileVariables, ProjectReader};
use super::validate::{RESOURCE_SECTIONS, references};
use crate::project::Diagnostic;

/// The lists of a service in which a repeated item counts once.
const SETS: &str = "cap_add cap_drop dns dns_opt dns_search expose extra_hosts links profiles tmpfs security_opt \
                    group_add volumes_from build.tags build.extra_hosts networks.*.aliases networks.*.link_local_ips";

/// Adds the content of `env_file` and `label_file`. Values in the Compose file take precedence.
pub(super) fn read_service_files(
    reader: &mut ProjectReader,
    root: &mut ComposeNode,
    variables: &Variables,
) -> Result<(), Diagnostic> {
    for service in root.select("services.*") {
        let declared = service.at("environment").entries();
        let declared = declared.filter_map(|(name, value)| Some((name.clone(), value.scalar_text()?))).collect_tree();
        let mut env_files = service.remove("env_file").unwrap_or_default();
        deduplicate(&mut env_files, &|file| file.at("path").text().into());
        for (key, files) in [("environment", env_files), ("labels", service.at("label_file").clone())] {
            let mut found = FileVariables::default();
            for file in files.items() {
                let path = Path::new(file.get("path").unwrap_or(file).text());
                if file.at("required").as_bool() != Some(false) || path.exists() {
                    let is_raw = file.at("format").text() == "raw";
                    reader.read_env_file(path, &file.source, is_raw, &[variables, &declared], &mut found)?;
                }
            }
            for (name, value) in found.nodes.entries() {
                if service.at(key).get(name).is_none() {
                    service.mapping(key).insert(name, value.clone());
                }
            }
        }
    }
    Ok(())
}

pub(super) fn add_defaults(root: &mut ComposeNode, project: &str) {
    root.mapping("name").set(project.into());
    for service in root.select("services.*") {
        add_implied_dependencies(service);
        add_service_defaults(service);
        service.select("build").into_iter().for_each(complete_build);
        normalize_lists(service);
    }
    root.mapping("networks").mapping("default");
    for network in root.select("networks.*") {
        for pools in network.mapping("ipam").select("config") {
            deduplicate(pools, &|pool| pool.at("subnet").text().into());
        }
    }
    for section in ["networks", "volumes", "secrets", "configs"] {
        for (key, resource) in root.mapping(section).entries_mut() {
            // `external: {name: NAME}` is the old notation.
            if matches!(resource.at("external").data, Data::Map(_)) {
                let name = resource.at("external.name").scalar_text();
                resource.or_insert("name", name.as_deref().unwrap_or(key).into());
                resource.mapping("external").set(true.into());
            }
            let is_external = resource.at("external").as_bool() == Some(true);
            resource.or_insert("name", if is_external { key.clone() } else { format!("{project}_{key}") }.into());
        }
    }
}

/// Removes the resources that no enabled service uses.
pub(super) fn remove_unused(root: &mut ComposeNode) {
    for section in RESOURCE_SECTIONS {
        let used = root.at("services").entries().flat_map(|(_, service)| references(service, section));
        let used: BTreeSet<String> = used.map(|(name, _)| name.into()).collect_tree();
        root.mapping(section).retain(&mut |name, _| used.contains(name));
    }
}

fn add_service_defaults(service: &mut ComposeNode) {
    service.or_insert("command", Value::Null);
    service.or_insert("entrypoint", Value::Null);
    let has_network = !service.at("network_mode").text().is_empty() || service.at("networks").entries().len() > 0;
    if !has_network && service.get("provider").is_none() {
        service.mapping("networks").or_insert("default", Value::Null);
    }
    if service.at("pull_policy").text() == "if_not_present" {
        service.mapping("pull_policy").set("missing".into());
    }
    let defaults = [
        ("depends_on.*", "condition", json!("service_started")),
        ("depends_on.*", "required", json!(true)),
        ("ports.*", "mode", json!("ingress")),
        ("ports.*", "protocol", json!("tcp")),
        ("deploy", "resources", json!({})),
        ("deploy", "placement", json!({})),
        ("deploy", "replicas", service.at("scale").to_json()),
        ("pre_start.*", "image", service.at("image").to_json()),
        ("develop.watch.*", "exec", json!({"command": null})),
    ];
    for (pattern, key, value) in defaults.iter().filter(|(_, _, value)| !value.is_null()) {
        for node in service.select(pattern) {
            node.or_insert(key, value.clone());
        }
    }
    for secret in service.select("secrets.*") {
        secret.or_insert("target", format!("/run/secrets/{}", secret.at("source").text()).into());
    }
    for pattern in ["gpus.*", "deploy.resources.reservations.devices.*"] {
        for request in service.select(pattern).into_iter().filter(|request| request.get("device_ids").is_none()) {
            request.or_insert("count", json!(-1));
        }
    }
    for bind in service.select("volumes.*.bind") {
        bind.retain(&mut |key, value| key != "create_host_path" || value.as_bool() == Some(false));
    }
    for limit in service.select("ulimits.*").into_iter().filter(|limit| limit.to_json() == 0) {
        limit.set(json!({}));
    }
}

fn complete_build(build: &mut ComposeNode) {
    if build.get("dockerfile_inline").is_none() {
        build.or_insert("dockerfile", "Dockerfile".into());
    }
    build.mapping("args").retain(&mut |_, value| !value.is_null());
    let ssh = build.mapping("ssh");
    let keys = ssh.entries().map(|(id, path)| match path.text() {
        "" => id.clone(),
        path => format!("{id}={path}"),
    });
    ssh.set(keys.collect());
}

fn normalize_lists(service: &mut ComposeNode) {
    for target in service.select("volumes.*.target") {
        target.set(paths::clean_target(target.text()).into());
    }
    for servers in service.select("dns") {
        servers.retain(&mut |_, server| !server.text().is_empty());
    }
    for pattern in SETS.split(' ') {
        for list in service.select(pattern) {
            deduplicate(list, &|item| match pattern {
                "tmpfs" => item.text().split(':').next().unwrap_or_default().into(),
                _ => item.text().into(),
            });
            if pattern.ends_with("extra_hosts")
                && let Data::List(hosts) = &mut list.data
            {
                hosts.shared_sort_by(|left, right| left.text().cmp(right.text()));
            }
        }
    }
    let target =
        |mount: &ComposeNode| mount.at("target").scalar_text().unwrap_or(format!("/{}", mount.at("source").text()));
    for key in ["volumes", "devices", "secrets", "configs"] {
        service.select(key).into_iter().for_each(|mounts| deduplicate(mounts, &target));
    }
    for ports in service.select("ports") {
        deduplicate(ports, &|port| {
            let numbers = ["published", "target", "protocol"].map(|key| port.at(key).scalar_text().unwrap_or_default());
            format!("{} {}", port.get("host_ip").map_or("0.0.0.0", ComposeNode::text), numbers.join(" "))
        });
    }
}

fn add_implied_dependencies(service: &mut ComposeNode) {
    for pattern in ["links.*", "network_mode", "ipc", "pid", "uts", "volumes_from.*"] {
        let nodes: Vec<ComposeNode> = service.select(pattern).into_iter().map(|node| node.clone()).collect();
        for node in nodes {
            let name = match pattern {
                "volumes_from.*" if node.text().starts_with("container:") => None,
                "links.*" | "volumes_from.*" => node.text().split(':').next(),
                _ => node.text().strip_prefix("service:"),
            };
            if let Some(name) = name.filter(|name| service.at("depends_on").get(name).is_none()) {
                let dependency = ComposeNode::new(&node.source, json!({"restart": pattern != "volumes_from.*"}));
                service.mapping("depends_on").insert(name, dependency);
            }
        }
    }
}

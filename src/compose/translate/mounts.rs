//! The volumes of a pod, and the ConfigMaps and Secrets that carry files from the client.
//!
//! Such an object belongs to one service and has a digest in its name. A changed file therefore replaces only the pods
//! that mount it, and old pods keep their files during the rollout.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::container::quantity;
use super::draft::{ServiceDraft, merge};
use super::facts::{LocalContent, LocalFile, MAX_LOCAL_BYTES, MAX_LOCAL_FILES};
use super::keys::ModelKey;
use super::names::{digest, external_name, object_name};
use super::storage::{Backing, PlannedMount, ProjectStorage};

/// The `subPath` of shipped files. It hides the links that a ConfigMap volume has at its root.
const CONTENT: &str = "content";

/// Images that keep their data in a `VOLUME`. Docker preserves it for the next container, and Kubernetes does not.
const DATABASES: [&str; 5] = ["mariadb", "mongo", "mysql", "postgis", "postgres"];

/// A path in a volume, its content and its mode.
type ShippedFile<'a> = (String, &'a [u8], u32);

pub(super) fn translate(draft: &mut ServiceDraft<'_>, storage: &ProjectStorage<'_>) {
    let service = draft.service.clone();
    add_memory_and_devices(draft);
    for (section, kind, directory) in [("secrets", "Secret", "/run/secrets"), ("configs", "ConfigMap", "")] {
        for key in service.get(section).children() {
            add_granted_file(draft, &key, section, kind, directory);
        }
    }
    // Inner mounts come first, because a shipped directory must contain their mount points.
    let mut mounts: Vec<_> = storage.mounts(service.name()).iter().collect();
    let image =
        service.get("image").value.as_str().and_then(|image| image.rsplit('/').next()?.split([':', '@']).next());
    if image.is_some_and(|name| DATABASES.contains(&name))
        && mounts.iter().all(|mount| mount.is_read_only || matches!(mount.backing, Backing::Shipped(_)))
        && !service.get("tmpfs").is_set()
        && !service.get("entrypoint").is_set()
    {
        service
            .note("a database without a volume loses its data whenever its container restarts; mount a named volume");
    }
    mounts.sort_by_key(|mount| std::cmp::Reverse(mount.key.get("target").text()));
    let filled: BTreeSet<_> = mounts.into_iter().filter_map(|mount| add_planned(draft, mount)).collect();
    if !filled.is_empty() {
        draft.annotate_pod("shoal.dev/copy-from-image", &Vec::from_iter(filled).join(","));
    }
    for claim in storage.placing_claims(service.name()) {
        draft.is_exclusive = true;
        draft.set_pod(
            json!({ "volumes": [{ "name": object_name(claim), "persistentVolumeClaim": { "claimName": claim } }] }),
        );
    }
}

/// Returns the name of the volume if it starts with the image's files.
fn add_planned(draft: &mut ServiceDraft<'_>, mount: &PlannedMount<'_>) -> Option<String> {
    let key = &mount.key;
    let target = key.get("target").text()?;
    let sub_path = key.at("volume.subpath").text().or(key.at("image.subpath").text());
    let mut options = json!({ "readOnly": mount.is_read_only.then_some(true), "subPath": sub_path });
    let may_fill = !key.at("volume.nocopy").is_true() && key.get("type").accept_if(&["volume"]);
    let source = match &mount.backing {
        Backing::Claim { name, sub_path } => {
            draft.is_exclusive = true;
            merge(&mut options, json!({ "subPath": sub_path }));
            json!({ "persistentVolumeClaim": { "claimName": name } })
        }
        Backing::Host(path) => {
            let follows_host = key.at("bind.propagation").accept_if(&["slave", "rslave"]);
            merge(&mut options, json!({ "mountPropagation": follows_host.then_some("HostToContainer") }));
            json!({ "hostPath": { "path": path } })
        }
        Backing::Shipped(path) => {
            let source = ship_path(draft, key, path, &target)?;
            if !mount.is_read_only {
                key.note(
                    "mounted as a read-only copy; add :ro to confirm, or use a named volume if the service writes here",
                );
            }
            options = json!({ "readOnly": true, "subPath": CONTENT });
            source
        }
        Backing::Memory => memory(key.at("tmpfs.size").number()),
        Backing::Inline(source) => {
            draft.is_exclusive |= !mount.is_read_only && source.pointer("/nfs/readOnly") == Some(&Value::Bool(false));
            source.clone()
        }
    };
    if !matches!(mount.backing, Backing::Host(_)) {
        key.at("bind.selinux").accept();
        key.at("bind.create_host_path").accept();
    }
    let name = add_mount(draft, &target, source, options);
    may_fill.then_some(name)
}

fn add_memory_and_devices(draft: &mut ServiceDraft<'_>) {
    let service = draft.service.clone();
    for key in service.get("tmpfs").children() {
        let text = key.text().unwrap_or_default();
        let (target, options) = text.split_once(':').unwrap_or((&text, ""));
        let mut size = None;
        for option in options.split(',').filter(|option| !matches!(*option, "" | "rw" | "exec")) {
            match option.strip_prefix("size=").and_then(parse_size) {
                Some(bytes) => size = Some(bytes),
                None => key.warn(&format!("the option {option} is ignored")),
            }
        }
        add_mount(draft, target, memory(size), Value::Null);
    }
    if let Some(size) = service.get("shm_size").number() {
        add_mount(draft, "/dev/shm", memory(Some(size)), Value::Null);
    }
    for key in service.get("devices").children() {
        let path = key.get("source").text().unwrap_or_default();
        if service.get("privileged").is_true() && path.starts_with('/') {
            key.get("permissions").accept_if(&["rwm"]);
            key.note("the node must have this device; choose it with deploy.placement.constraints");
            let target = key.get("target").text().unwrap_or_else(|| path.clone());
            add_mount(draft, &target, json!({ "hostPath": { "path": path } }), Value::Null);
        } else {
            key.warn("ignored: a pod can open a device only with privileged: true, or through a device plugin");
        }
    }
}

/// Mounts an entry of a service's `secrets` or `configs`. A relative target is in `directory`.
fn add_granted_file(draft: &mut ServiceDraft<'_>, key: &ModelKey<'_>, section: &str, kind: &str, directory: &str) {
    let name = key.get("source").text().unwrap_or_default();
    let definition = draft.root.get(section).get(&name);
    let target = key.get("target").text().unwrap_or_else(|| name.clone());
    let target = if target.starts_with('/') { target } else { format!("{directory}/{target}") };
    let mode = key.get("mode").text().and_then(|mode| u32::from_str_radix(&mode, 8).ok()).map(|mode| mode & 0o777);
    let has_owner = key.get("uid").is_set() || key.get("gid").is_set();
    let mode = mode.map(|mode| if has_owner { mode | 0o444 } else { mode });
    let object = external_name(&definition.get("name").text().unwrap_or_else(|| name.clone()));
    let source = if definition.get("external").is_true() {
        definition.note(&format!("its services start only if the {kind} {object} exists and has the key {name}"));
        files_volume(kind, &object, &[json!({ "key": name, "path": CONTENT, "mode": mode.unwrap_or(0o444) })])
    } else {
        match read_definition(draft, &definition) {
            Ok(file) => ship(draft, kind, &[(CONTENT.to_owned(), &file.bytes, mode.unwrap_or(file_mode(&file)))]),
            Err(message) => return definition.fail(&message),
        }
    };
    add_mount(draft, &target, source, json!({ "readOnly": true, "subPath": CONTENT }));
}

fn read_definition(draft: &ServiceDraft<'_>, definition: &ModelKey<'_>) -> Result<LocalFile, String> {
    if let Some(path) = definition.get("file").text() {
        return match draft.facts.content(&path) {
            LocalContent::File(file) => Ok(file.clone()),
            other => Err(describe_unshippable(&path, other)),
        };
    }
    let content = definition.get("content").text();
    let text = match definition.get("environment").text() {
        Some(name) => draft.project.environment.get(&name).cloned().ok_or(format!("the variable {name} is not set"))?,
        None => content.unwrap_or_default(),
    };
    Ok(LocalFile { bytes: text.into_bytes(), executable: false })
}

fn ship_path(draft: &mut ServiceDraft<'_>, key: &ModelKey<'_>, path: &str, target: &str) -> Option<Value> {
    let mut files: Vec<ShippedFile<'_>> = match draft.facts.content(path) {
        LocalContent::File(file) => vec![(CONTENT.to_owned(), &file.bytes, file_mode(file))],
        LocalContent::Directory(files) => {
            files.iter().map(|(name, file)| (format!("{CONTENT}/{name}"), &*file.bytes, file_mode(file))).collect()
        }
        other => {
            key.fail(&describe_unshippable(path, other));
            return None;
        }
    };
    // A runtime cannot create a mount point in a read-only volume.
    let prefix = format!("{}/", target.trim_end_matches('/'));
    for inner in draft.container.get("volumeMounts").and_then(Value::as_array).into_iter().flatten() {
        let Some(below) = inner["mountPath"].as_str().and_then(|path| path.strip_prefix(&prefix)) else { continue };
        let point = format!("{CONTENT}/{}", below.trim_end_matches('/'));
        if !files.iter().any(|(name, ..)| *name == point || name.starts_with(&format!("{point}/"))) {
            files.push((
                if is_single_file(draft, &inner["name"]) { point } else { format!("{point}/.keep") },
                &[],
                0o444,
            ));
        }
    }
    // The role `view` can read a ConfigMap.
    let has_key = files.iter().any(|(_, bytes, _)| String::from_utf8_lossy(bytes).contains("PRIVATE KEY-----"));
    Some(ship(draft, if has_key { "Secret" } else { "ConfigMap" }, &files))
}

fn is_single_file(draft: &ServiceDraft<'_>, name: &Value) -> bool {
    let volumes = draft.template.pointer("/spec/volumes").and_then(Value::as_array).into_iter().flatten();
    let mut sources = volumes
        .filter(|volume| volume["name"] == *name)
        .filter_map(|volume| volume.get("configMap").or(volume.get("secret")));
    sources.any(|source| source.pointer("/items/0/path").is_some_and(|path| path == CONTENT))
}

/// Adds a ConfigMap or Secret with `files`, and returns its volume source.
fn ship(draft: &mut ServiceDraft<'_>, kind: &str, files: &[ShippedFile<'_>]) -> Value {
    let mut body = json!({});
    let mut items = Vec::new();
    for (path, bytes, mode) in files {
        let key = object_name(path);
        // JSON needs six bytes for a control character.
        let is_text = |text: &&str| !text.contains(|c: char| c.is_control() && !c.is_ascii_whitespace());
        let (field, value) = match std::str::from_utf8(bytes).ok().filter(is_text) {
            _ if kind == "Secret" => ("data", STANDARD.encode(bytes)),
            Some(text) => ("data", text.to_owned()),
            None => ("binaryData", STANDARD.encode(bytes)),
        };
        items.push(json!({ "key": key, "path": path, "mode": mode }));
        merge(&mut body, json!({ field: { key: value } }));
    }
    let name = format!("{}-{}", draft.name, digest(&body.to_string()));
    draft.add_object("v1", kind, &name, body);
    files_volume(kind, &name, &items)
}

/// Returns the name of the volume. All mounts of a claim share one volume.
fn add_mount(draft: &mut ServiceDraft<'_>, target: &str, mut source: Value, mut options: Value) -> String {
    let name =
        object_name(source.pointer("/persistentVolumeClaim/claimName").and_then(Value::as_str).unwrap_or(target));
    let mut mounts = draft.container.get("volumeMounts").and_then(Value::as_array).into_iter().flatten();
    if mounts.any(|mount| mount["mountPath"] == target) {
        draft.service.fail(&format!("{target} is mounted twice"));
    }
    merge(&mut source, json!({ "name": name }));
    merge(&mut options, json!({ "name": name, "mountPath": target }));
    draft.set_pod(json!({ "volumes": [source] }));
    draft.set_container(json!({ "volumeMounts": [options] }));
    name
}

fn describe_unshippable(path: &str, content: &LocalContent) -> String {
    match content {
        LocalContent::TooLarge => format!(
            "{path} exceeds {} KiB or {MAX_LOCAL_FILES} files; copy it into the image, or use a named volume",
            MAX_LOCAL_BYTES / 1024
        ),
        LocalContent::Unreadable(cause) => format!("failed to read {path}: {cause}"),
        LocalContent::Missing => format!("{path} does not exist"),
        _ => format!("{path} is not a file"),
    }
}

fn files_volume(kind: &str, name: &str, items: &[Value]) -> Value {
    let (source, field) = if kind == "Secret" { ("secret", "secretName") } else { ("configMap", "name") };
    json!({ source: { field: name, "items": items } })
}

fn memory(bytes: Option<u64>) -> Value {
    json!({ "emptyDir": { "medium": "Memory", "sizeLimit": bytes.filter(|bytes| *bytes > 0).map(quantity) } })
}

fn parse_size(text: &str) -> Option<u64> {
    let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let power = ["", "k", "m", "g"].iter().position(|known| unit.eq_ignore_ascii_case(known))?;
    digits.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}

fn file_mode(file: &LocalFile) -> u32 {
    if file.executable { 0o555 } else { 0o444 }
}

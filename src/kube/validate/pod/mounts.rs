//! Volumes in a container: mounted as directories, or given as devices.

use std::collections::BTreeSet;

use super::Context;
use crate::validate::causes::{Causes, Limit};
use crate::validate::field::Field;
use crate::validate::syntax;
use shoal_model::CollectTree as _;

const PROPAGATION: &[&str] = &["Bidirectional", "HostToContainer", "None"];

/// All mounts and devices of a container.
pub fn mounts(container: &Field, pod: &Context, found: &mut Causes) {
    let (mounts, devices) = (container.get("volumeMounts"), container.get("volumeDevices"));
    let (of_mounts, of_devices) = (taken(&mounts, ["name", "mountPath"]), taken(&devices, ["name", "devicePath"]));
    let mut points = BTreeSet::new();
    for mount in mounts.items() {
        let (name, point) = (mount.get("name"), mount.get("mountPath"));
        found.limit(&name, Limit::Required);
        if !pod.volumes.contains_key(name.text()) {
            found.not_found(&name);
        }
        found.limit(&point, Limit::Required);
        if !points.insert(point.text()) {
            found.invalid(&point, "must be unique");
        }
        clash(&of_devices, [&name, &point], "volumeDevices", found);
        below(&mounts, &mount, found);
        propagation(&mounts, &mount, container, found);
    }
    for device in devices.items() {
        self::device(&device, pod, found);
        let (name, path) = (device.get("name"), device.get("devicePath"));
        clash(&of_mounts, [&name, &path], "volumeMounts", found);
    }
    for field in ["name", "devicePath"] {
        let mut seen = BTreeSet::new();
        for device in devices.items() {
            let field = device.get(field);
            if !field.is_empty() && !seen.insert(field.text()) {
                found.invalid(&field, "must be unique");
            }
        }
    }
}

/// What the items of a list have in two fields.
fn taken<'v>(items: &Field<'v, '_>, fields: [&str; 2]) -> [BTreeSet<&'v str>; 2] {
    fields.map(|field| items.items().map(|item| item.get(field).text()).collect_tree())
}

/// A volume, and a path, is either a directory or a device.
fn clash(others: &[BTreeSet<&str>; 2], mine: [&Field; 2], what: &str, found: &mut Causes) {
    let ([names, paths], [name, path]) = (others, mine);
    if names.contains(name.text()) {
        found.invalid(name, &format!("must not already exist in {what}"));
    }
    if paths.contains(path.text()) {
        found.invalid(path, &format!("must not already exist as a path in {what}"));
    }
}

/// The part of a volume that is mounted. Kubernetes tells faults of it on the list.
fn below(mounts: &Field, mount: &Field, found: &mut Causes) {
    for name in ["subPath", "subPathExpr"] {
        let path = mount.get(name);
        if name == "subPathExpr" && !path.is_empty() && !mount.get("subPath").is_empty() {
            found.invalid(&path, "subPathExpr and subPath are mutually exclusive");
        }
        found.syntax_of(&mounts.get(name), path.text(), syntax::descending_path);
    }
}

/// How mounts within the volume spread, and whether they are read-only too. Told on the list as well.
fn propagation(mounts: &Field, mount: &Field, container: &Field, found: &mut Causes) {
    let (spread, recursive) = (mount.get("mountPropagation"), mount.get("recursiveReadOnly"));
    let privileged = container.get("securityContext").get("privileged").is_true();
    let at = mounts.get("mountPropagation");
    if spread.is_set() && !PROPAGATION.contains(&spread.text()) {
        found.not_supported_as(&at, spread.value(), PROPAGATION);
    } else if spread.text() == "Bidirectional" && !privileged {
        found.forbidden(&at, "Bidirectional mount propagation is available only to privileged containers");
    }
    let at = mounts.get("recursiveReadOnly");
    match recursive.text() {
        "Enabled" | "IfPossible" => {
            if !mount.get("readOnly").is_true() {
                found.forbidden(&at, "may only be specified when readOnly is true");
            }
            if !matches!(spread.text(), "" | "None") {
                found.forbidden(&at, "may only be specified when mountPropagation is None or not specified");
            }
        }
        "Disabled" => {}
        _ if recursive.is_set() => {
            found.not_supported_as(&at, recursive.value(), &["Disabled", "Enabled", "IfPossible"]);
        }
        _ => {}
    }
}

fn device(device: &Field, pod: &Context, found: &mut Causes) {
    let (name, path) = (device.get("name"), device.get("devicePath"));
    found.limit(&name, Limit::Required);
    match pod.volumes.get(name.text()) {
        None => found.not_found(&name),
        Some(kind) if !matches!(*kind, "persistentVolumeClaim" | "ephemeral") => {
            let why = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
            found.invalid(&name, why);
        }
        Some(_) => {}
    }
    found.limit(&path, Limit::Required);
    if !syntax::without_backsteps(path.text()).is_empty() {
        found.invalid(&path, "can not contain backsteps ('..')");
    }
}

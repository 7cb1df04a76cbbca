//! Applies the edits of a container's devices to its OCI spec, with the precedence of the CDI reference library.

use oci_spec::runtime::{Hook, Linux, LinuxDevice, LinuxDeviceCgroup, LinuxDeviceType, Mount, Process, Spec};

use super::defaults;
use super::user::User;
use crate::cdi::{CdiHook, CdiMount, ContainerEdits, DeviceNode, HookStage};
use crate::devices::ContainerDevices;
use shoal_model::SharedSort as _;

/// `devices` must have been resolved.
pub(super) fn apply(spec: &mut Spec, devices: &ContainerDevices, user: &User) {
    let edits = &devices.cdi_edits;
    for (key, value) in &devices.annotations {
        spec.annotations_mut().get_or_insert_default().entry(key.clone()).or_insert_with(|| value.clone());
    }
    if let Some(process) = spec.process_mut() {
        edit_process(process, edits);
    }
    if let Some(linux) = spec.linux_mut() {
        edits.device_nodes.iter().for_each(|node| add_node(linux, node, edits, user));
    }
    if !edits.mounts.is_empty() {
        let mounts = spec.mounts_mut().get_or_insert_default();
        for added in &edits.mounts {
            mounts.retain(|mount| *mount.destination() != added.container_path);
            mounts.push(mount(added));
        }
        mounts.shared_sort_by_key(|mount| mount.destination().components().count());
    }
    edits.hooks.iter().for_each(|hook| add_hook(spec, hook));
}

fn edit_process(process: &mut Process, edits: &ContainerEdits) {
    for variable in &edits.env {
        let env = process.env_mut().get_or_insert_default();
        let name = variable.split('=').next();
        match env.iter_mut().find(|known| known.split('=').next() == name) {
            Some(known) => known.clone_from(variable),
            None => env.push(variable.clone()),
        }
    }
    // A device never adds the root group.
    for gid in edits.additional_gids.iter().filter(|gid| **gid != 0) {
        let gids = process.user_mut().additional_gids_mut().get_or_insert_default();
        if !gids.contains(gid) {
            gids.push(*gid);
        }
    }
}

fn add_node(linux: &mut Linux, node: &DeviceNode, edits: &ContainerEdits, user: &User) {
    let kind = match node.kind.as_str() {
        "b" => LinuxDeviceType::B,
        "p" => LinuxDeviceType::P,
        _ => LinuxDeviceType::C,
    };
    let nodes = linux.devices_mut().get_or_insert_default();
    nodes.retain(|known| *known.path() != node.path);
    // A mount at the same path provides the node, and needs only the cgroup rule.
    if edits.mounts.iter().all(|mount| mount.container_path != node.path) {
        let mut device = LinuxDevice::default();
        device
            .set_path(node.path.clone())
            .set_typ(kind)
            .set_major(node.major.into())
            .set_minor(node.minor.into())
            .set_file_mode(node.file_mode)
            .set_uid(node.uid.or(Some(user.uid)))
            .set_gid(node.gid.or(Some(user.gid)));
        nodes.push(device);
    }
    if kind == LinuxDeviceType::P || node.permissions == "none" {
        return;
    }
    let is_allowed = |access: &char| node.permissions.is_empty() || node.permissions.contains(*access);
    let mut rule = LinuxDeviceCgroup::default();
    rule.set_allow(true)
        .set_typ(Some(kind))
        .set_major(Some(node.major.into()))
        .set_minor(Some(node.minor.into()))
        .set_access(Some("rwm".chars().filter(is_allowed).collect()));
    if let Some(resources) = linux.resources_mut() {
        resources.devices_mut().get_or_insert_default().push(rule);
    }
}

fn mount(mount: &CdiMount) -> Mount {
    let mut options: Vec<&str> = mount.options.iter().map(String::as_str).collect();
    if mount.is_bind() && !mount.has_bind_option() {
        options.push("rbind");
    }
    let kind = if mount.is_bind() { "bind" } else { &mount.kind };
    defaults::mount(&mount.container_path, kind, &mount.host_path, &options)
}

#[allow(deprecated, reason = "CDI files may still use prestart hooks")]
fn add_hook(spec: &mut Spec, added: &CdiHook) {
    let list = |items: &[String]| (!items.is_empty()).then(|| items.to_vec());
    let mut hook = Hook::default();
    hook.set_path(added.path.clone())
        .set_args(list(&added.args))
        // Without a list, runc passes its own environment.
        .set_env(list(&added.env).or_else(|| Some(vec![format!("PATH={}", defaults::PATH)])))
        .set_timeout(added.timeout.filter(|seconds| *seconds > 0).map(i64::from));
    let hooks = spec.hooks_mut().get_or_insert_default();
    let stage = match added.hook_name {
        HookStage::Prestart => hooks.prestart_mut(),
        HookStage::CreateRuntime => hooks.create_runtime_mut(),
        HookStage::CreateContainer => hooks.create_container_mut(),
        HookStage::StartContainer => hooks.start_container_mut(),
        HookStage::Poststart => hooks.poststart_mut(),
        HookStage::Poststop => hooks.poststop_mut(),
    };
    stage.get_or_insert_default().push(hook);
}

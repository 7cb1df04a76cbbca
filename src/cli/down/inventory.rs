//! What a purge of the local node destroys, for the confirmation prompts.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::arguments::ClientFlags;
use crate::client::resources::{items, text};
use crate::client::{self, JSON, Session};
use crate::control::{self, LocalRequest};
use crate::failure::Failure;
use shoal_actors::node::remembered::Remembered;
use shoal_actors::settings::NodeSettings;
use shoal_model::CollectTree as _;

/// A node that does not respond in this time is described from its files.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of names in one line of a prompt.
const MAX_NAMES: usize = 10;

/// The line for the pods that are stopped; `None` if there are none.
pub fn pods(settings: &NodeSettings) -> Option<String> {
    let names: Vec<String> = match local_status(settings) {
        Some(status) => {
            let pods = status.get("pods").map_or_default(|pods| items(pods, "items"));
            pods.iter()
                .map(|pod| format!("{}/{}", text(pod, "/metadata/namespace"), text(pod, "/metadata/name")))
                .collect()
        }
        // Log directories are named NAMESPACE_POD_UID.
        None => names_in(&settings.data.join("logs"))
            .iter()
            .filter_map(|name| Some(name.rsplit_once('_')?.0.replacen('_', "/", 1)))
            .collect(),
    };
    (!names.is_empty()).then(|| format!("the pods on this node: {}", abbreviate(&names)))
}

/// One line for the cluster data, and one for each local volume.
pub fn data(settings: &NodeSettings) -> Vec<String> {
    let directory = settings.data.display();
    let is_last_copy = other_members(settings).is_empty() || holds_only_replica(settings);
    let cluster = if is_last_copy && !crate::leave::has_left(&settings.data) {
        format!("the whole cluster in {directory}: all objects, Secrets, keys and images")
    } else {
        format!("the keys, images and copy of the cluster data of node {} in {directory}", settings.name)
    };
    [cluster].into_iter().chain(volumes(settings)).collect()
}

/// One line for each local volume that a purge deletes. It leaves a separate file system alone.
pub fn volumes(settings: &NodeSettings) -> Vec<String> {
    let directory = settings.data.join("volumes");
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    let files = if device(&directory) == device(&settings.data) { names_in(&directory) } else { BTreeSet::new() };
    let names = files.iter().map(|file| file.trim_end_matches(".img").trim_end_matches(".project"));
    let names: BTreeSet<&str> = names.filter(|name| !name.starts_with('.') && *name != "lost+found").collect_tree();
    let known = if names.is_empty() { None } else { persistent_volumes(&settings.data) }.unwrap_or_default();
    let volumes = names.into_iter().map(|name| {
        let volume = items(&known, "items").iter().find(|volume| text(volume, "/metadata/name") == name);
        let claim = volume.and_then(|volume| volume.pointer("/spec/claimRef"));
        let claim = claim.map(|claim| format!(" (PVC {}/{})", text(claim, "/namespace"), text(claim, "/name")));
        format!("local volume {name}{} and all data in it", claim.unwrap_or_default())
    });
    volumes.chain(held_copies(settings).filter(|_| files.contains(".copies"))).collect()
}

/// `shoal leave` has checked that a node that left has no last copy.
fn held_copies(settings: &NodeSettings) -> Option<String> {
    let root = settings.data.join("volumes/.copies");
    let held = names_in(&root).into_iter().flat_map(|repository| names_in(&root.join(repository).join("volumes")));
    let held: Vec<String> = held.collect();
    (!held.is_empty() && !crate::leave::has_left(&settings.data))
        .then(|| format!("the copies of other nodes' volumes, which may be their last: {}", abbreviate(&held)))
}

/// Warns that a purge deletes pushed images. It reads only the disk, because the node may be stopped or removed.
pub fn warn_of_pushed_images(settings: &NodeSettings) {
    let root = settings.data.join(shoal_actors::pushed_images::blobs::DIRECTORY);
    // The directories are named NAMESPACE_UID.
    let owners = names_in(&root).into_iter().filter(|name| !names_in(&root.join(name)).is_empty());
    let mut namespaces: Vec<String> = owners.filter_map(|name| Some(name.split_once('_')?.0.to_owned())).collect();
    namespaces.dedup();
    if !namespaces.is_empty() {
        eprintln!(
            "warning: node {} has pushed images of these namespaces: {}. An image that no other node and no backup has \
             is lost with this node's data",
            settings.name,
            abbreviate(&namespaces)
        );
    }
}

/// Warns if other nodes still count this node as a member.
pub fn warn_if_member(settings: &NodeSettings) {
    let others = other_members(settings);
    if others.is_empty() {
        return;
    }
    if holds_only_replica(settings) {
        eprintln!(
            "warning: node {} holds the only copy of the cluster data; the workers ({}) cannot work without it. To keep \
             the cluster, add a voter and run `sudo shoal leave` first",
            settings.name,
            abbreviate(&others)
        );
    } else {
        eprintln!(
            "warning: node {name} is still a member of a cluster with {}. Run `sudo shoal leave` first to drain it and \
             protect the quorum, or `shoal leave {name}` on another node afterwards",
            abbreviate(&others),
            name = settings.name
        );
    }
}

/// The first few of `names`, and the number of the rest.
pub fn abbreviate(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMES) {
        Some((shown, rest)) if !rest.is_empty() => format!("{} and {} more", shown.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

fn holds_only_replica(settings: &NodeSettings) -> bool {
    local_status(settings).is_some_and(|status| is_only_replica(&status, &settings.name))
}

/// Whether `name` is a voter and all other members in the node's `status` are workers.
fn is_only_replica(status: &Value, name: &str) -> bool {
    let members = status.get("members").map_or_default(|members| items(members, "items"));
    let present = members.iter().filter(|member| text(member, "/state") != "left");
    let replicas: Vec<&Value> = present.filter(|member| text(member, "/role") != "worker").collect();
    matches!(replicas.as_slice(), [only] if text(only, "/name") == name && text(only, "/role") == "voter")
}

fn other_members(settings: &NodeSettings) -> Vec<String> {
    if crate::leave::has_left(&settings.data) {
        return Vec::new();
    }
    let Some(members) = local_status(settings).and_then(|status| status.get("members").cloned()) else {
        let remembered = Remembered::load(&settings.data).ok().flatten();
        return remembered.map_or_default(|remembered| remembered.peers.into_keys().collect());
    };
    let present = items(&members, "items").iter().filter(|member| text(member, "/state") != "left");
    present.map(|member| text(member, "/name")).filter(|name| *name != settings.name).collect()
}

fn local_status(settings: &NodeSettings) -> Option<Value> {
    query(control::ask(&settings.run, &LocalRequest::Status))
}

fn persistent_volumes(data: &Path) -> Option<Value> {
    let flags = ClientFlags { data: Some(data.to_owned()), ..ClientFlags::default() };
    query(async { Session::open(&flags).await?.get("/api/v1/persistentvolumes?resourceVersion=0", JSON).await })
}

fn query(request: impl Future<Output = Result<Value, Failure>>) -> Option<Value> {
    client::run(async { tokio::time::timeout(QUERY_TIMEOUT, request).await? }).ok()
}

fn names_in(directory: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect_tree()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::is_only_replica;

    #[test]
    fn purge_prompt_recognizes_the_only_replica() {
        let status = |role: &str, state: &str| {
            let other = json!({ "name": "b", "role": role, "state": state });
            json!({ "members": { "items": [{ "name": "a", "role": "voter", "state": "alive" }, other] } })
        };
        assert!(is_only_replica(&status("worker", "alive"), "a"));
        assert!(is_only_replica(&status("voter", "left"), "a"));
        assert!(!is_only_replica(&status("worker", "alive"), "b"));
        assert!(!is_only_replica(&status("standby", "alive"), "a"));
    }
}

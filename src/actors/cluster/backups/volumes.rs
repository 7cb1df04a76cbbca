//! A backup of objects and volume data, as the schedule and the command line take it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt as _;
use serde::Deserialize;
use serde_json::Value;

use super::host_paths::{EXCLUDED, HostPath, HostPaths};
use shoal_archive::{BackupCoordinator, BackupManifest, BackupOrder, BackupRepository, Error, HostedVolume};
use shoal_archive::{Expiry, OmittedVolume, VolumeHosts, expired};
use shoal_kube::json::{is_true, list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_mesh::identity::LiveIdentity;
use shoal_model::{CollectTree as _, ResourceId, Revision, Timestamp, json_text};
use shoal_plan::cluster::restore::{is_mark, mapping};
use shoal_procedure::image_catalog::{self, ImageCatalog};
use shoal_store::Store;
use shoal_store::backup::{self, BackupReader, Head};
use shoal_world::task::spawn_blocking;

/// The error for a location that had backups, and now has no repository or another one.
pub const MISSING_REPOSITORY: &str = "the repository with the earlier backups is not there; mount its disk, or start \
    a new repository with `shoal backup --volumes LOCATION --new-repository`";
/// The annotation that excludes the data of a PersistentVolumeClaim if it is `false`.
const BACKUP_ANNOTATION: &str = "/metadata/annotations/shoal.dev~1backup";

/// The resources that [`HostPaths::find`] reads.
const HOST_PATH_INPUTS: [ResourceId; 7] = [
    id::DEPLOYMENTS,
    id::JOBS,
    id::NAMESPACES,
    id::NODES,
    id::PERSISTENT_VOLUMES,
    id::PERSISTENT_VOLUME_CLAIMS,
    id::PODS,
];

/// The volumes and nodes in a backup of a cluster's objects.
#[derive(Default)]
pub struct VolumeInventory {
    /// The PersistentVolumes of the `local` provisioner, with their decoded objects, by name.
    pub local: BTreeMap<String, (HostedVolume, Value)>,
    /// For each node, whether any pod may run on it.
    pub nodes: BTreeMap<String, bool>,
    /// The UID of each namespace.
    pub namespaces: BTreeMap<String, String>,
    /// The catalogs of pushed images, also those of deleted namespaces.
    pub images: Vec<ImageCatalog>,
    pub host_paths: HostPaths,
    /// The catalogs that cannot be decoded.
    unreadable: Vec<OmittedVolume>,
    other: Vec<OmittedVolume>,
    /// The volumes with data that pods declare themselves, each with its workload.
    inline: BTreeSet<(String, String)>,
    /// The claims of each pod that has several.
    claim_sets: BTreeSet<BTreeSet<String>>,
    /// The PersistentVolume and the name of each excluded claim.
    excluded: BTreeSet<(String, String)>,
    is_being_restored: bool,
}

#[derive(Deserialize)]
struct CatalogRecord {
    catalog: ImageCatalog,
}

impl VolumeInventory {
    /// Reads an unencrypted backup to its end.
    pub fn read(objects: impl Read) -> Result<Self, backup::Error> {
        let mut inventory = Self::default();
        let mut reader = BackupReader::open(objects)?;
        let mut inputs = Vec::new();
        while let Some(object) = reader.next_object()? {
            let key = &object.key;
            if HOST_PATH_INPUTS.iter().any(|resource| key.is(*resource)) {
                inputs.push(Arc::new(Object::read(key.clone(), Revision(0), object.value.clone())));
            }
            let parse = || serde_json::from_slice::<Value>(&object.value).unwrap_or_default();
            inventory.is_being_restored |= is_mark(key);
            if key.is(id::PERSISTENT_VOLUMES) {
                inventory.add_volume(&key.name, parse(), object.value.clone());
            } else if key.is(id::PERSISTENT_VOLUME_CLAIMS) {
                inventory.add_claim(format!("{}/{}", key.namespace, key.name), &parse());
            } else if key.is(id::PODS) {
                inventory.add_pod(&key.namespace, &parse());
            } else if key.is(id::NODES) {
                let node = parse();
                let is_tainted =
                    list(&node, "/spec/taints").iter().any(|taint| text(taint, "/effect").starts_with("No"));
                inventory.nodes.insert(key.name.to_string(), !is_tainted && !is_true(&node, "/spec/unschedulable"));
            } else if key.is(id::NAMESPACES) {
                inventory.namespaces.insert(key.name.to_string(), text(&parse(), "/metadata/uid").to_owned());
            } else if &*key.resource == image_catalog::RESOURCE {
                match json_text::read::<CatalogRecord>(&object.value) {
                    Ok(record) => inventory.images.push(record.catalog),
                    Err(error) => inventory.unreadable.push(OmittedVolume {
                        name: key.to_string(),
                        claim: key.name.to_string(),
                        reason: error.to_string(),
                    }),
                }
            }
        }
        inventory.add_host_paths(&inputs);
        Ok(inventory)
    }

    /// The catalogs of the namespaces that exist.
    pub fn live_images(&self) -> impl Iterator<Item = &ImageCatalog> {
        self.images.iter().filter(|catalog| self.namespaces.get(&catalog.owner.namespace) == Some(&catalog.owner.uid))
    }

    /// Whether an annotation on its claim excludes the volume from backups.
    pub fn excludes(&self, volume: &HostedVolume) -> bool {
        self.excluded.contains(&(volume.name.clone(), volume.claim.clone()))
    }

    fn add_host_paths(&mut self, objects: &[Arc<Object>]) {
        self.host_paths = HostPaths::find(&|resource, namespace| {
            let all = objects.iter().filter(|object| object.key.is(resource));
            all.filter(|object| namespace.is_none_or(|name| *object.key.namespace == *name)).cloned().collect()
        });
        let pods = objects.iter().filter(|object| object.key.is(id::PODS));
        self.inline = pods.flat_map(|pod| self.host_paths.other_inline_volumes(pod)).collect_tree();
        self.other.retain(|volume| !self.host_paths.has_volume(&volume.name));
    }

    fn add_volume(&mut self, name: &str, volume: Value, object: Bytes) {
        let name = name.to_owned();
        let claim = match text(&volume, "/spec/claimRef/name") {
            "" => String::new(),
            claim => format!("{}/{claim}", text(&volume, "/spec/claimRef/namespace")),
        };
        match mapping::node_of(&volume).map(str::to_owned) {
            Some(node) => drop(self.local.insert(name.clone(), (HostedVolume { name, claim, node, object }, volume))),
            None => self.other.push(OmittedVolume { name, claim, reason: "it is not a local.shoal.dev volume".into() }),
        }
    }

    fn add_claim(&mut self, name: String, claim: &Value) {
        if text(claim, BACKUP_ANNOTATION) == "false" {
            self.excluded.insert((text(claim, "/spec/volumeName").to_owned(), name));
        }
    }

    /// Skips the volumes of excluded claims. A claim can name any volume, so the volume must name the claim too.
    fn skip_excluded(&mut self) {
        for (name, claim) in std::mem::take(&mut self.excluded) {
            if self.local.get(&name).is_some_and(|(volume, _)| volume.claim == claim) {
                self.local.remove(&name);
                self.other.push(OmittedVolume { name, claim, reason: EXCLUDED.into() });
            }
        }
    }

    fn add_pod(&mut self, namespace: &str, pod: &Value) {
        let claims = list(pod, "/spec/volumes").iter().filter_map(|volume| {
            let ephemeral = || format!("{}-{}", text(pod, "/metadata/name"), text(volume, "/name"));
            let named = volume.pointer("/persistentVolumeClaim/claimName").and_then(Value::as_str).map(str::to_owned);
            Some(format!("{namespace}/{}", named.or_else(|| volume.get("ephemeral").map(|_| ephemeral()))?))
        });
        let claims: BTreeSet<String> = claims.collect_tree();
        if claims.len() > 1 {
            self.claim_sets.insert(claims);
        }
    }

    /// The volumes that are not saved, and those that have no data to save.
    fn skipped(&self) -> Vec<OmittedVolume> {
        let omitted = |name: &str, claim: &str, reason: &str| OmittedVolume {
            name: name.to_owned(),
            claim: claim.to_owned(),
            reason: reason.to_owned(),
        };
        let reason = "of a pod's own volumes, only the host paths of Compose projects are saved";
        let inline = self.inline.iter().map(|(name, workload)| omitted(name, workload, reason));
        let pins = self.host_paths.pins.iter().filter_map(|name| self.local.get(name));
        let pins = pins.map(|(pin, _)| omitted(&pin.name, &pin.claim, "it only pins a Compose project to its node"));
        self.other.iter().cloned().chain(inline).chain(pins).collect()
    }

    /// The volumes that have data. Those that share a pod are in one group, as a database and its log must be.
    fn groups(&self, host_paths: &[&HostPath]) -> Vec<Vec<HostedVolume>> {
        let mut joined: Vec<BTreeSet<String>> = Vec::new();
        for claims in &self.claim_sets {
            let overlapping: Vec<_> = joined.extract_if(.., |set| !set.is_disjoint(claims)).flatten().collect();
            joined.push(claims.iter().cloned().chain(overlapping).collect_tree());
        }
        let mut groups: BTreeMap<_, Vec<HostedVolume>> = BTreeMap::new();
        for (volume, _) in self.local.values().filter(|(_, object)| mapping::has_data(object)) {
            let set = joined.iter().position(|set| set.contains(&volume.claim)).ok_or(&volume.name);
            groups.entry((&volume.node, set)).or_default().push(volume.clone());
        }
        for found in host_paths {
            let set = joined.iter().position(|set| set.contains(&found.volume_claim)).ok_or(&found.volume);
            groups.entry((&found.node, set)).or_default().push(found.on(&found.node));
        }
        groups.into_values().collect()
    }
}

/// Writes `objects`, their local volumes, host paths and pushed images to `repository`. The result may be a partial backup.
///
/// If the last backup is partial and began after `retry_since`, only the volumes that it lacks are saved.
pub async fn back_up(
    hosts: &dyn VolumeHosts,
    repository: &Arc<BackupRepository>,
    location: &str,
    objects: Bytes,
    time: Timestamp,
    scheduled: bool,
    retry_since: Option<Timestamp>,
) -> Result<BackupManifest, Error> {
    let bytes = objects.clone();
    let inventory = blocking(move || VolumeInventory::read(&*bytes).map_err(|error| Error::Damaged(error.to_string())));
    let mut inventory = inventory.await?;
    // Such a backup would displace a good one.
    if inventory.is_being_restored {
        return Err(Error::Invalid("a restore is in progress; finish or abandon it first".into()));
    }
    inventory.skip_excluded();
    inventory.host_paths.skip_repository(location);
    let mut images = Vec::new();
    if !inventory.images.is_empty() {
        let node = hosts.image_node().await.map_err(io::Error::other)?;
        for catalog in inventory.live_images() {
            images.push(vec![HostedVolume::of_images(catalog, &node)?]);
        }
    }
    let cluster = inventory.namespaces.remove("kube-system").unwrap_or_default();
    let (skipped, missing) = (inventory.skipped(), std::mem::take(&mut inventory.unreadable));
    let mut manifest =
        BackupManifest { time: time.rfc3339_micro(), cluster, scheduled, missing, skipped, ..Default::default() };
    let shared = repository.clone();
    let coordinator = BackupCoordinator::new(hosts, repository.clone(), blocking(move || shared.lease()).await?);
    let mut groups = inventory.groups(&inventory.host_paths.survey(&coordinator, &mut manifest).await);
    groups.append(&mut images);
    let order = BackupOrder { objects, groups, manifest };
    let result = match retry_since {
        Some(since) => coordinator.retry(order, since).await,
        None => coordinator.back_up(order).await,
    };
    coordinator.release().await;
    if matches!(&result, Err(Error::Io(error)) if error.kind() == io::ErrorKind::StorageFull) {
        // The failed backup must not leave the disk full.
        let repository = repository.clone();
        let _ = blocking(move || repository.prune(|_| Expiry::default())).await;
    }
    result
}

/// The objects of the local replica, as a repository stores them.
pub(crate) async fn read_objects(store: &Store, live: &LiveIdentity, time: Timestamp) -> io::Result<Bytes> {
    let head = Head {
        cluster: live.bundle().signing().to_string(),
        revision: store.revision().0,
        time: time.rfc3339(),
        release: env!("CARGO_PKG_VERSION").into(),
    };
    Ok(backup::chunks(store.clone(), &head).try_collect::<Vec<_>>().await?.concat().into())
}

/// Deletes the backups and the versions of volumes that `current` displaces.
pub async fn prune(repository: Arc<BackupRepository>, current: BackupManifest, keep: usize) -> Result<Expiry, Error> {
    blocking(move || apply_expiry(&repository, |backups| expired(backups, &current, keep))).await
}

/// Prunes `repository`, and returns the result of `select`. It blocks.
pub fn apply_expiry(
    repository: &BackupRepository,
    select: impl FnOnce(&[BackupManifest]) -> Expiry,
) -> Result<Expiry, Error> {
    let mut reduced = Vec::new();
    let deleted = repository.prune(|backups| {
        let expiry = select(backups);
        reduced.clone_from(&expiry.reduced);
        expiry
    })?;
    Ok(Expiry { deleted, reduced })
}

/// The node of a local PersistentVolume, unless its data is being deleted.
pub fn live_node(volume: &Value) -> Option<String> {
    mapping::node_of(volume).filter(|_| !mapping::is_reclaimed(volume)).map(str::to_owned)
}

/// Runs an operation on a repository on a thread that may block.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    spawn_blocking(work).await.map_err(io::Error::from)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_annotation_excludes_only_the_volume_of_its_own_claim() {
        for (claim, value, skipped) in [("a/own", "false", 1), ("a/own", "true", 0), ("b/other", "false", 0)] {
            let mut inventory = VolumeInventory::default();
            let volume =
                HostedVolume { name: "pv".into(), claim: "a/own".into(), node: "n".into(), object: Bytes::new() };
            inventory.local.insert("pv".into(), (volume.clone(), Value::Null));
            let metadata = serde_json::json!({ "annotations": { "shoal.dev/backup": value } });
            inventory
                .add_claim(claim.into(), &serde_json::json!({ "metadata": metadata, "spec": { "volumeName": "pv" } }));
            assert_eq!(inventory.excludes(&volume), skipped == 1);
            inventory.skip_excluded();
            assert_eq!((inventory.other.len(), inventory.local.len()), (skipped, 1 - skipped), "{claim} {value}");
        }
    }
}

//! The leader's upkeep of the catalogs: it replaces lost copies, and removes the images that nothing needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use memchr::memmem;
use tokio::time::{Instant, sleep};

use super::PushedImages;
use super::record::{self, StoredCatalog};
use crate::service::Service;
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{Backoff, CollectTree as _, ResourceId, Revision, Scope};
use shoal_plan::cluster::restore::mark_key;
use shoal_procedure::image_catalog::{ALL_NAMESPACES, BlobRef, COPIES, ImageCatalog, ImageOwner, PREFIX, PushedImage};
use shoal_procedure::image_upkeep::{CopySurvey, ImageUses, describe, is_collectable, live_copies};
use shoal_procedure::undo::entry::{HistoryEntry, RowName};
use shoal_procedure::undo::resources::NAMESPACES;
use shoal_store::Store;
use shoal_store::record::UNDO_HISTORY;
use shoal_world::pool;
use shoal_world::tick;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The time between two probes of a catalog's holders. It grows while copies fail.
const PROBE_INTERVAL: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_mins(10));
const COLLECTION_INTERVAL: Duration = Duration::from_secs(30);
/// In a large cluster, a collection is followed by a pause of this many times its duration.
const COLLECTION_PAUSE_FACTOR: u32 = 100;
/// How long images outlast their namespace at least. A restore deletes namespaces without an entry in the undo history.
const ORPHAN_GRACE: Duration = Duration::from_hours(24);
/// The most nodes besides the holders that one round probes.
const MAX_SPARE_NODES: usize = 8;
const BLOBS_PER_PROBE: usize = 128;
const DIGEST_BYTES: usize = "sha256:".len() + 64;
/// The resources that hold pod specifications.
const USERS: [ResourceId; 11] = [
    id::PODS,
    id::DEPLOYMENTS,
    id::REPLICA_SETS,
    id::REPLICATION_CONTROLLERS,
    id::STATEFUL_SETS,
    id::DAEMON_SETS,
    id::CONTROLLER_REVISIONS,
    id::JOBS,
    id::CRON_JOBS,
    ResourceId::new("", "podtemplates"),
    ResourceId::new("", UNDO_HISTORY),
];

/// The last repair of one catalog.
struct RepairRound {
    due: Instant,
    failures: u32,
    /// The catalog's revision, and the numbers of live and of dead nodes.
    inputs: (Option<Revision>, usize, usize),
}

/// The task. It acts only on the leader, and only if there are catalogs.
pub fn child(images: Arc<PushedImages>) -> Child {
    Service::child("pushed-images-repair", move || {
        let images = images.clone();
        async move {
            while !is_responsible(&images.store) {
                tick::sleep(POLL_INTERVAL).await;
            }
            // A long copy must not keep a namespace at its limit.
            futures::future::join(Box::pin(keep_repairing(&images)), Box::pin(keep_collecting(&images))).await;
            Ok(())
        }
    })
}

async fn keep_repairing(images: &PushedImages) {
    let mut rounds: BTreeMap<ImageOwner, RepairRound> = BTreeMap::new();
    let mut keys = Vec::new();
    let mut catalogs = Vec::new();
    loop {
        let current = if images.store.leads() { images.store.keys(&record::scope(), "") } else { Vec::new() };
        if current != keys {
            keys = current;
            // The collection logs a catalog that cannot be decoded.
            catalogs = StoredCatalog::all(&images.store).unwrap_or_default();
            rounds.retain(|owner, _| catalogs.iter().any(|stored| stored.catalog.owner == *owner));
        }
        if !keys.is_empty() {
            repair_due(images, &catalogs, &mut rounds).await;
        }
        tick::sleep(POLL_INTERVAL).await;
    }
}

async fn repair_due(images: &PushedImages, catalogs: &[StoredCatalog], rounds: &mut BTreeMap<ImageOwner, RepairRound>) {
    let live = images.candidates();
    let dead = images.cache.snapshot().nodes().declared().count();
    for StoredCatalog { revision, catalog, .. } in catalogs {
        let inputs = (*revision, live.len(), dead);
        let last = rounds.get(&catalog.owner);
        let lacks_copy = |image: &PushedImage| live_copies(image, &|node| live.iter().any(|one| one == node)) < COPIES;
        let is_urgent = last.is_some_and(|last| last.inputs != inputs) && catalog.images.iter().any(lacks_copy);
        if !is_urgent && last.is_some_and(|last| Instant::now() < last.due) {
            continue;
        }
        let failures = last.map_or(0, |last| last.failures);
        let failures = match repair(images, catalog, &live, failures).await {
            Ok(()) => 0,
            Err(error) => {
                tracing::warn!(%error, namespace = %catalog.owner.namespace, "failed to repair a pushed image");
                failures.saturating_add(1)
            }
        };
        let due = Instant::now() + PROBE_INTERVAL.delay(failures);
        rounds.insert(catalog.owner.clone(), RepairRound { due, failures, inputs });
    }
}

/// An image that fails does not stop the others.
async fn repair(images: &PushedImages, catalog: &ImageCatalog, live: &[String], failures: u32) -> Result<(), Status> {
    let mut survey = survey(images, catalog, live, failures).await;
    let mut outcome = Ok(());
    for image in &catalog.images {
        let name = describe(catalog, image);
        for target in survey.targets(image) {
            if !survey.lacks_copy(image) {
                break;
            }
            match images.copy_to(&target, &catalog.owner, &image.blobs(), &survey.nodes()).await {
                Ok(()) => survey.add_copy(&target, image),
                Err(error) => outcome = Err(Status::internal(format!("{name} on node {target}: {error}"))),
            }
        }
        let holders = survey.holders(image);
        if !holders.iter().any(|node| live.contains(node) || survey.restarting.contains(node)) {
            outcome = Err(Status::internal(format!("no reachable node has {name}")));
        }
        if holders != image.nodes {
            record_holders(&images.store, &catalog.owner, image, holders).await?;
        }
    }
    outcome
}

/// Probes the holders, and further nodes if a copy is missing. After each failure it tries other nodes.
async fn survey(images: &PushedImages, catalog: &ImageCatalog, live: &[String], failures: u32) -> CopySurvey {
    let holders: BTreeSet<String> = catalog.images.iter().flat_map(|image| image.nodes.clone()).collect_tree();
    let mut survey = CopySurvey { restarting: holders.clone(), ..CopySurvey::default() };
    survey.restarting.retain(|node| {
        !live.contains(node) && images.cache.snapshot().nodes().get(node).is_some_and(|entry| !entry.declared)
    });
    let (holding, mut spare): (Vec<_>, Vec<_>) = live.iter().cloned().partition(|node| holders.contains(node));
    let first = (failures as usize * MAX_SPARE_NODES).checked_rem(spare.len()).unwrap_or(0);
    spare.rotate_left(first);
    spare.truncate(MAX_SPARE_NODES);
    for nodes in [holding, spare] {
        for node in nodes {
            match find_missing(images, catalog, &node).await {
                Ok(missing) => survey.missing.push((node, missing)),
                Err(error) => tracing::debug!(%error, %node, "failed to probe a node for pushed images"),
            }
        }
        if !catalog.images.iter().any(|image| survey.lacks_copy(image)) {
            break;
        }
    }
    survey
}

async fn find_missing(images: &PushedImages, catalog: &ImageCatalog, node: &str) -> Result<BTreeSet<String>, Status> {
    let blobs: Vec<_> = catalog.blob_sizes().into_iter().map(|(digest, size)| BlobRef { digest, size }).collect();
    let mut missing = BTreeSet::new();
    for batch in blobs.chunks(BLOBS_PER_PROBE) {
        missing.extend(images.missing_on(node, &catalog.owner, batch).await?.into_iter().map(|blob| blob.digest));
    }
    Ok(missing)
}

/// Does nothing if the image has changed since it was probed. The next round then sees a new revision.
async fn record_holders(
    store: &Store,
    owner: &ImageOwner,
    probed: &PushedImage,
    holders: Vec<String>,
) -> Result<(), Status> {
    let Some(mut stored) = StoredCatalog::of_owner(store, owner)? else { return Ok(()) };
    let Some(image) = stored.catalog.images.iter_mut().find(|image| **image == *probed) else { return Ok(()) };
    image.nodes = holders;
    stored.write(store).await.map(drop)
}

async fn keep_collecting(images: &PushedImages) {
    let mut orphans = BTreeMap::new();
    loop {
        let began = Instant::now();
        if !is_responsible(&images.store) {
            orphans.clear();
        } else if let Err(error) = collect(images, &mut orphans).await {
            tracing::warn!(%error, "failed to collect unused pushed images");
        }
        sleep(COLLECTION_INTERVAL.max(began.elapsed() * COLLECTION_PAUSE_FACTOR)).await;
    }
}

/// `orphans` has the time since which each catalog's namespace is known to be gone.
async fn collect(images: &PushedImages, orphans: &mut BTreeMap<ImageOwner, Instant>) -> Result<(), Status> {
    let store = &images.store;
    let earlier = std::mem::take(orphans);
    // The catalogs are read first, so that each write fails if its catalog is newer than the objects.
    for mut stored in StoredCatalog::all(store)? {
        let owner = stored.catalog.owner.clone();
        let now = images.world.clock.now();
        let since = (!stored.is_current(store)).then(|| earlier.get(&owner).copied().unwrap_or_else(Instant::now));
        orphans.extend(since.map(|since| (owner.clone(), since)));
        let is_expired = since.is_some_and(|since| since.elapsed() >= ORPHAN_GRACE);
        if !is_expired && !stored.catalog.images.iter().any(|image| is_collectable(image, now)) {
            continue;
        }
        let uses = read_uses(store, &stored.catalog).await.map_err(|error| Status::internal(error.to_string()))?;
        if is_expired && !uses.is_restoring && !can_undo_deletion(store, &owner) && !stored.is_current(store) {
            stored.catalog.images.clear();
        } else if !uses.collect(&mut stored.catalog, now) {
            continue;
        }
        stored.write(store).await?;
    }
    Ok(())
}

/// Reads one revision, because a deletion or an undo moves a reference from one resource to another.
async fn read_uses(store: &Store, catalog: &ImageCatalog) -> Result<ImageUses, shoal_store::Error> {
    store.barrier().await?;
    let revision = store.revision();
    let mut uses = ImageUses { is_restoring: store.get_at(&mark_key(), revision)?.is_some(), ..ImageUses::default() };
    let shared = catalog.sharing.values().flatten().chain([&catalog.owner.namespace]);
    let mut namespaces: BTreeSet<Option<&str>> = shared.map(|name| Some(name.as_str())).collect_tree();
    if namespaces.contains(&Some(ALL_NAMESPACES)) {
        namespaces = BTreeSet::from([None]);
    }
    for namespace in namespaces {
        for resource in USERS {
            let scope = Scope::resource(resource, namespace);
            let scan = async {
                store.scan(&scope, Some(revision), |record| add_uses(&mut uses, &record.key.namespace, &record.value))
            };
            Box::pin(pool::offload(scan)).await?;
        }
    }
    Ok(uses)
}

/// Searches the text, so that it also covers statuses, image volumes, undo entries and objects that cannot be decoded.
fn add_uses(uses: &mut ImageUses, namespace: &str, object: &[u8]) {
    if memmem::find(object, PREFIX.as_bytes()).is_none() {
        return;
    }
    for digest in memmem::find_iter(object, b"sha256:").filter_map(|at| object.get(at..at + DIGEST_BYTES)) {
        uses.add(namespace, &String::from_utf8_lossy(digest));
    }
}

/// An undo restores a namespace with its UID, which makes its catalog current again.
fn can_undo_deletion(store: &Store, owner: &ImageOwner) -> bool {
    let scope = Scope { resource: Some(UNDO_HISTORY.into()), namespace: Some("".into()), name: None };
    let rows = store.keys(&scope, &RowName::prefix(NAMESPACES, &owner.namespace));
    rows.iter()
        .filter_map(|(key, _)| store.get(key))
        .any(|row| !HistoryEntry::decode(&row.key, &row.value).is_ok_and(|(entry, _)| entry.header.uid != owner.uid))
}

fn is_responsible(store: &Store) -> bool {
    store.leads() && store.count(&record::scope()) != Some(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_uses_are_the_digests_in_objects_that_name_a_pushed_image() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let mut uses = ImageUses::default();
        for (namespace, object) in [
            ("pinned", format!(r#"{{"image":"shoal.local/a/web@{digest}"}}"#)),
            ("running", format!(r#"{{"image":"shoal.local/a/web:1","imageID":"{digest}","x":"sha256:"}}"#)),
            ("outside", format!(r#"{{"image":"example.com/web@{digest}"}}"#)),
        ] {
            add_uses(&mut uses, namespace, object.as_bytes());
        }
        assert_eq!(
            uses.namespaces,
            BTreeMap::from([(digest, BTreeSet::from(["pinned", "running"].map(String::from)))])
        );
        assert!(USERS.iter().any(|user| Scope::resource(*user, None).resource.as_deref() == Some(UNDO_HISTORY)));
    }
}

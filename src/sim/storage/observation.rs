//! What the audit sees: the objects of the replica that is furthest ahead, and the volumes and containers of all machines.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::cluster::fleet::Fleet;
use crate::cluster::site::Site;
use crate::mesh::net::Slot;
use shoal_kube::json::{at, text};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Revision, Scope};
use shoal_runtime::Phase;
use shoal_store::Store;

const FOLLOWED: [ResourceId; 4] =
    [id::PODS, id::PERSISTENT_VOLUME_CLAIMS, id::PERSISTENT_VOLUMES, id::VOLUME_ATTACHMENTS];

/// Pods, claims, volumes and attachments.
#[derive(Default)]
pub(super) struct StorageObjects {
    revision: Revision,
    all: BTreeMap<ObjectKey, (Revision, Value)>,
}

/// What machines have. Volumes go by their handles, which are the names of their objects.
#[derive(Default, PartialEq)]
pub(super) struct MachineVolumes {
    /// The data of local volumes.
    pub data: BTreeSet<(String, Slot)>,
    pub staged: BTreeSet<(String, Slot)>,
    pub writers: Vec<VolumeWriter>,
}

/// A container that runs.
#[derive(Debug, PartialEq)]
pub(super) struct VolumeWriter {
    pub slot: Slot,
    pub pod_uid: String,
    /// What is published to its pod; empty for nothing.
    pub volume: String,
}

impl StorageObjects {
    /// Whether the store has moved on.
    pub fn update(&mut self, fleet: &Fleet) -> bool {
        let newest = fleet.sites.iter().filter_map(Site::store).max_by_key(Store::revision);
        let Some(store) = newest.filter(|store| store.revision() > self.revision) else { return false };
        let pages = FOLLOWED.into_iter().map(|kind| store.list(&Scope::resource(kind, None), None, None, 0));
        let Ok(pages) = pages.collect::<Result<Vec<_>, _>>() else { return false };
        self.revision = store.revision();
        let mut before = std::mem::take(&mut self.all);
        for record in pages.iter().flat_map(|page| &page.records) {
            let known = before.remove(&record.key).filter(|(revision, _)| *revision == record.modified);
            let entry = known.unwrap_or_else(|| {
                let object = serde_json::from_slice(&record.value).unwrap_or_default();
                fleet.shared.trace.note(describe(&object));
                (record.modified, object)
            });
            self.all.insert(record.key.clone(), entry);
        }
        before.keys().for_each(|key| fleet.shared.trace.note(format!("{key} is gone")));
        true
    }

    pub fn of(&self, kind: ResourceId) -> impl Iterator<Item = &Value> {
        self.all.iter().filter(move |(key, _)| key.is(kind)).map(|(_, (_, object))| object)
    }

    pub fn volume(&self, name: &str) -> Option<&Value> {
        self.all.get(&ObjectKey::new(id::PERSISTENT_VOLUMES, "", name)).map(|(_, object)| object)
    }

    pub fn by_uid(&self, kind: ResourceId, uid: &str) -> Option<&Value> {
        self.of(kind).find(|object| text(object, "/metadata/uid") == uid)
    }
}

impl MachineVolumes {
    pub fn of(fleet: &Fleet) -> Self {
        let mut found = Self::default();
        for (site, host) in fleet.sites.iter().filter_map(|site| Some((site, site.body.as_ref()?))) {
            let (slot, volumes) = (site.slot, host.volumes().persistent());
            found.data.extend(volumes.iter().filter(|one| one.provisioned).map(|one| (one.handle.clone(), slot)));
            found.staged.extend(volumes.iter().filter(|one| one.staged).map(|one| (one.handle.clone(), slot)));
            let containers = host.machine().containers().into_iter();
            for container in containers.filter(|one| !site.asleep && matches!(one.phase, Phase::Running { .. })) {
                let pod_uid = container.id.pod_uid;
                let volume = volumes.iter().find(|one| one.published.keys().any(|(uid, _)| *uid == pod_uid));
                let volume = volume.map(|one| one.handle.clone()).unwrap_or_default();
                found.writers.push(VolumeWriter { slot, pod_uid, volume });
            }
        }
        found
    }
}

/// One line for traces and breaches.
pub(super) fn describe(object: &Value) -> String {
    let fields = [
        "/kind",
        "/metadata/name",
        "/metadata/uid",
        "/spec/nodeName",
        "/spec/volumeName",
        "/spec/claimRef/name",
        "/spec/volumes/0/persistentVolumeClaim/claimName",
        "/spec/source/persistentVolumeName",
        "/spec/persistentVolumeReclaimPolicy",
        "/status/phase",
    ];
    let going = (!at(object, "/metadata/deletionTimestamp").is_null()).then_some("Terminating");
    let words = fields.into_iter().map(|field| text(object, field)).filter(|word| !word.is_empty());
    words.chain(going).collect::<Vec<_>>().join(" ")
}

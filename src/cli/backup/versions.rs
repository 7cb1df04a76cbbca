//! Chooses the backup that a restore uses, and the volumes that it takes from other backups.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;

use super::access::read_repository_flags;
use super::progress::describe_size;
use crate::arguments::backup::RestoreFlags;
use crate::failure::Failure;
use shoal_actors::cluster::backups::volumes::VolumeInventory;
use shoal_archive::{BackupManifest, BackupRepository, RepositoryLease, SavedVolume};
use shoal_archive::{choose, holds_host_path, holds_images, newest_versions};
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision, json_text};
use shoal_plan::cluster::restore::mapping::has_data;
use shoal_store::Record;
use shoal_store::backup::{BackupReader, Encoder};

type Objects = BTreeMap<ObjectKey, Bytes>;
type Version<'a> = (&'a BackupManifest, &'a SavedVolume);

/// One backup of an open repository.
pub(super) struct ChosenBackup {
    pub repository: Arc<BackupRepository>,
    pub lease: RepositoryLease,
    /// With the versions that `--newest-volumes` takes.
    pub manifest: BackupManifest,
    pub notes: Vec<String>,
}

impl ChosenBackup {
    /// Opens the repository and chooses a backup. Also returns the objects to restore.
    pub(super) fn open(flags: &RestoreFlags, path: &Path) -> Result<(Self, Vec<u8>), Failure> {
        let (location, secrets) = read_repository_flags(path, flags.passphrase_file.as_deref(), &flags.s3)?;
        let repository = Arc::new(BackupRepository::open(&location, &secrets, false)?);
        let lease = repository.lease_for_reading();
        let listing = repository.list()?;
        let advice =
            |why: &str| Failure::new(format!("{why}; run `shoal backup list` on it and choose one with --backup"));
        // The unreadable backup may be the newest.
        if let Some(problem) = listing.unreadable.first().filter(|_| flags.backup.is_none()) {
            return Err(advice(&format!("the repository has an unreadable backup ({problem})")));
        }
        let mut manifest = choose_base(flags, &listing.backups).map_err(|why| advice(&why))?.clone();
        eprintln!("using backup {} with {} of volume data", manifest.id, describe_size(manifest.size_bytes()));
        if let Some(newer) = listing.backups.last().filter(|last| flags.backup.is_none() && last.id != manifest.id) {
            eprintln!("note: backup {} is newer but partial; --backup selects it", newer.id);
        }
        let claims = listing.backups.iter().flat_map(|backup| &backup.volumes).map(|volume| volume.claim.as_str());
        flags.check_claims("--newest-volumes", flags.newest_volumes.as_deref(), &claims.collect::<Vec<_>>())?;
        let mut objects = repository.objects(&listing, &manifest.id)?;
        let mut notes = Vec::new();
        let mut taken: BTreeMap<&str, Vec<&SavedVolume>> = BTreeMap::new();
        let versions = elsewhere(&listing.backups, &manifest, &VolumeInventory::read(objects.as_slice())?);
        for (backup, volume) in versions.into_iter().filter(|(_, volume)| flags.includes(&volume.claim)) {
            let SavedVolume { name, claim, time, .. } = volume;
            let is_saved = manifest.volumes.iter().any(|own| own.name == *name);
            let state = if is_saved { "has a newer version" } else { "is not in this backup, but" };
            let is_taken = flags.selects(flags.newest_volumes.as_deref(), claim);
            let effect = if is_taken { "that version is selected" } else { "--newest-volumes selects that version" };
            notes.push(format!("volume {name} ({claim}) {state} in backup {}, from {time}; {effect}", backup.id));
            if is_taken {
                manifest.volumes.retain(|own| own.name != *name);
                manifest.volumes.push(volume.clone());
                manifest.groups.extend(backup.groups.iter().filter(|group| group.contains(name)).cloned());
                taken.entry(&backup.id).or_default().push(volume);
            }
        }
        for claims in mixed_groups(&listing.backups, &manifest).iter().filter(|claims| flags.includes(claims)) {
            let note =
                format!("the volumes of {claims} share a pod, but their selected versions are of different times");
            notes.insert(0, note);
        }
        for (backup, volumes) in taken {
            objects = merge(&objects, &repository.objects(&listing, backup)?, &volumes)?;
        }
        Ok((Self { repository, lease, manifest, notes }, objects))
    }
}

/// With `--newest-volumes`, a cluster's partial backups together stand in for a complete one.
fn choose_base<'a>(flags: &RestoreFlags, backups: &'a [BackupManifest]) -> Result<&'a BackupManifest, String> {
    choose(backups, flags.backup.as_deref()).or_else(|why| {
        let last = backups.last().filter(|last| backups.iter().all(|other| other.cluster == last.cluster));
        match last.filter(|_| flags.backup.is_none()) {
            Some(last) if flags.newest_volumes.is_some() => Ok(last),
            Some(_) => Err(format!("{why} (--newest-volumes combines the partial ones)")),
            None => Err(why),
        }
    })
}

/// For each claim, the newest version if `base`, whose objects are `saved`, does not have it.
fn elsewhere<'a>(backups: &'a [BackupManifest], base: &BackupManifest, saved: &VolumeInventory) -> Vec<Version<'a>> {
    let mut by_claim: BTreeMap<&str, Version<'a>> = BTreeMap::new();
    for (backup, volume) in newest_versions(backups, &base.cluster).into_values() {
        // The backup's objects decide which images are restored, so another version can only fill a gap.
        if holds_images(&volume.name) && !base.missing.iter().any(|own| own.name == volume.name) {
            continue;
        }
        if holds_host_path(&volume.name) && saved.host_paths.paths.iter().all(|own| own.name != volume.name) {
            continue;
        }
        // An earlier claim of the same name must not displace the backup's.
        let local = saved.local.values().map(|(own, _)| (&own.name, &own.claim));
        let mut bound = local.chain(base.skipped.iter().map(|own| (&own.name, &own.claim)));
        let is_listed = saved.local.get(&volume.name).is_some_and(|(_, object)| has_data(object));
        let is_superseded = !is_listed
            && volume.time <= base.time
            && bound.any(|(name, claim)| *name != volume.name && !claim.is_empty() && *claim == volume.claim);
        if !is_superseded && !has_version(base, volume) {
            let key = if is_listed || volume.claim.is_empty() { &volume.name } else { &volume.claim };
            let newest = by_claim.entry(key).or_insert((backup, volume));
            if volume.time > newest.1.time {
                *newest = (backup, volume);
            }
        }
    }
    by_claim.into_values().collect()
}

/// The claims of each pod whose versions in `selection` were not saved at one instant.
fn mixed_groups(backups: &[BackupManifest], selection: &BackupManifest) -> BTreeSet<String> {
    let mut mixed = BTreeSet::new();
    for group in &selection.groups {
        let selected: Vec<_> = selection.volumes.iter().filter(|volume| group.contains(&volume.name)).collect();
        let has_all = |backup: &BackupManifest| {
            selected.iter().all(|volume| has_version(backup, volume) && !backup.is_saved_alone(&volume.name))
        };
        if selected.len() > 1 && !backups.iter().any(has_all) {
            mixed.insert(selected.iter().map(|volume| volume.claim.as_str()).collect::<Vec<_>>().join(" and "));
        }
    }
    mixed
}

fn has_version(backup: &BackupManifest, volume: &SavedVolume) -> bool {
    backup.volumes.iter().any(|own| own.name == volume.name && own.content.tree == volume.content.tree)
}

/// The backup file `base`, with the objects that the `volumes` need from the backup file `source`.
fn merge(base: &[u8], source: &[u8], volumes: &[&SavedVolume]) -> Result<Vec<u8>, Failure> {
    let mut objects = read_objects(base)?;
    let source = read_objects(source)?;
    for volume in volumes {
        add_volume(&mut objects, &source, &volume.name);
    }
    let (mut encoder, mut merged) = Encoder::begin(BackupReader::open(base)?.head())?;
    for (key, value) in objects {
        merged.extend(encoder.object(&Record::copied(key, Revision(0), value))?);
    }
    merged.extend(encoder.end()?);
    Ok(merged)
}

fn read_objects(backup: &[u8]) -> Result<Objects, Failure> {
    let mut reader = BackupReader::open(backup)?;
    let mut objects = Objects::new();
    while let Some(object) = reader.next_object()? {
        objects.insert(object.key, object.value);
    }
    Ok(objects)
}

/// Copies a PersistentVolume with its claim and namespace, unless `objects` has it at the same size.
fn add_volume(objects: &mut Objects, source: &Objects, name: &str) {
    let key = ObjectKey::new(id::PERSISTENT_VOLUMES, "", name);
    let volume = parse(source, &key);
    let own = parse(objects, &key);
    if volume.is_null() || (has_data(&own) && own.pointer("/spec/capacity") == volume.pointer("/spec/capacity")) {
        return;
    }
    let namespace = text(&volume, "/spec/claimRef/namespace");
    let claim = ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, namespace, text(&volume, "/spec/claimRef/name"));
    let mut copied = vec![key];
    if text(&parse(source, &claim), "/spec/volumeName") == name {
        // The volume of a displaced claim would be released and reclaimed.
        objects.remove(&ObjectKey::new(id::PERSISTENT_VOLUMES, "", text(&parse(objects, &claim), "/spec/volumeName")));
        let namespace = ObjectKey::new(id::NAMESPACES, "", namespace);
        copied.extend((!objects.contains_key(&namespace)).then_some(namespace));
        copied.push(claim);
    }
    for key in copied {
        let mut object = parse(source, &key);
        let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else { continue };
        // Its owner may not be restored, and the garbage collector would then delete it.
        for field in ["ownerReferences", "deletionTimestamp", "deletionGracePeriodSeconds"] {
            metadata.remove(field);
        }
        objects.insert(key, object.to_string().into());
    }
}

fn parse(objects: &Objects, key: &ObjectKey) -> Value {
    objects.get(key).and_then(|json| json_text::read(json).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_archive::{OmittedVolume, SavedContent};

    /// Each word is a volume's name, whose first letter is its claim, and its content.
    fn backup(time: &str, volumes: &str) -> BackupManifest {
        let volume = |word: &str| SavedVolume {
            name: word[..2].into(),
            claim: word[..1].into(),
            time: time.into(),
            content: SavedContent { tree: word.into(), ..SavedContent::default() },
            ..SavedVolume::default()
        };
        BackupManifest {
            time: time.into(),
            volumes: volumes.split(' ').map(volume).collect(),
            ..BackupManifest::default()
        }
    }

    #[test]
    fn newer_and_only_versions_are_found_once_for_each_claim() {
        let mut backups = [backup("1", "a1=x c1=x d1=x e1=x"), backup("2", "a1=y b1=y"), backup("3", "a1=z b1=y d2=z")];
        backups[1].skipped.push(OmittedVolume { name: "e2".into(), claim: "e".into(), ..OmittedVolume::default() });
        let found = elsewhere(&backups, &backups[1], &VolumeInventory::default());
        assert_eq!(found.iter().map(|(_, volume)| &*volume.content.tree).collect::<Vec<_>>(), ["a1=z", "c1=x", "d2=z"]);
    }

    #[test]
    fn versions_of_one_pod_from_different_instants_are_reported() {
        let mut backups = ["a1=x b1=x c1=x", "a1=y b1=x", "a1=z b1=z"].map(|volumes| backup("1", volumes));
        backups[0].missing.push(OmittedVolume { name: "a1".into(), ..OmittedVolume::default() });
        for (versions, expected) in
            [("a1=y b1=x", ""), ("a1=z b1=z c1=x", ""), ("a1=z b1=x", "a and b"), ("a1=x b1=x", "a and b")]
        {
            let selection = BackupManifest { groups: vec![vec!["a1".into(), "b1".into()]; 2], ..backup("1", versions) };
            assert_eq!(mixed_groups(&backups, &selection).into_iter().collect::<String>(), expected);
        }
    }

    #[test]
    fn volume_of_another_backup_brings_its_claim_and_namespace() {
        let claim = ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, "shop", "data");
        let bound_to = |name: &str| {
            let object =
                |spec: Value| Bytes::from(json!({ "metadata": { "ownerReferences": [{}] }, "spec": spec }).to_string());
            let reference = json!({ "claimRef": { "namespace": "shop", "name": "data" } });
            Objects::from([
                (ObjectKey::new(id::NAMESPACES, "", "shop"), object(json!({}))),
                (claim.clone(), object(json!({ "volumeName": name }))),
                (ObjectKey::new(id::PERSISTENT_VOLUMES, "", name), object(reference)),
            ])
        };
        let source = bound_to("new");
        for mut objects in [Objects::new(), bound_to("old")] {
            add_volume(&mut objects, &source, "new");
            assert!(objects.keys().eq(source.keys()));
            assert_eq!(parse(&objects, &claim), json!({ "metadata": {}, "spec": { "volumeName": "new" } }));
        }
    }
}

//! `shoal backup --volumes`, and `list`, `verify` and `prune` of a repository. Only the first needs a cluster.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio_util::compat::FuturesAsyncReadCompatExt as _;

use super::access::{ApiHosts, read_repository_flags};
use super::progress::{counted, describe_size, format_size};
use crate::arguments::backup::BackupFlags;
use crate::client::{self, Session};
use crate::failure::{FAILED, Failure};
use crate::get::table::ObjectTable;
use crate::volume::backup_record;
use shoal_actors::cluster::backups::volumes;
use shoal_archive::{BackupManifest, BackupRepository, Error, Expiry, OmittedVolume, SavedVolume};
use shoal_archive::{
    FORGET_ADVICE, RepositoryLocation, RepositorySecrets, expired_forgetting, holds_images, newest_versions,
};
use shoal_model::Timestamp;
use shoal_world::clock::{Clock as _, SystemClock};

/// Without a limit, a script that always passes `--retry` would save nothing new while one volume keeps failing.
const MAX_RETRIED_AGE: Duration = Duration::from_hours(12);

/// Takes a backup of the objects at `objects_path` and of the volumes.
pub(super) async fn back_up(flags: &BackupFlags, objects_path: &str) -> Result<ExitCode, Failure> {
    let (location, secrets) = read_repository_flags(&flags.file, flags.passphrase_file.as_deref(), &flags.s3)?;
    let session = Session::open(&flags.client).await?;
    let name = location.to_string();
    eprintln!("backing up the cluster at {} to {name}", session.url());
    let time = SystemClock.now();
    let request = client::request(Method::GET, objects_path, "*/*", None)?;
    let mut objects = Vec::new();
    let stream = session.client.request_stream(request).await.map_err(|error| session.explain(error))?;
    stream.compat().read_to_end(&mut objects).await?;
    let repository = Arc::new(open_for_backup(&session, flags, location, secrets).await?);
    let hosts = ApiHosts::new(&session);
    let retry_since = flags.retry.then_some(Timestamp(time.0 - MAX_RETRIED_AGE.as_micros() as i64));
    let manifest = volumes::back_up(&hosts, &repository, &name, objects.into(), time, false, retry_since).await;
    drop(hosts);
    let manifest = manifest.map_err(|error| Failure::from(error).context("no backup was recorded"))?;
    print_backup(flags, &manifest, &name)?;
    let mut is_failed = !manifest.is_complete();
    if let Some(keep) = flags.keep {
        match volumes::prune(repository.clone(), manifest, keep.into()).await {
            Ok(expiry) => {
                expiry.deleted.iter().for_each(|id| eprintln!("deleted backup {id}"));
                print_kept(&expiry);
            }
            Err(error) => {
                eprintln!("warning: failed to delete old backups: {error}");
                is_failed |= !matches!(error, Error::Locked(_));
            }
        }
    }
    backup_record::update(&session, repository, &name).await;
    Ok(exit_code(is_failed))
}

/// Creates a missing repository, unless the cluster has recorded backups at its location.
pub(super) async fn open_for_backup(
    session: &Session,
    flags: &BackupFlags,
    location: RepositoryLocation,
    secrets: RepositorySecrets,
) -> Result<BackupRepository, Failure> {
    let name = location.to_string();
    let may_create = flags.new_repository || !backup_record::knows(session, &name).await?;
    match volumes::blocking(move || BackupRepository::open(&location, &secrets, may_create)).await {
        Err(Error::Absent(_)) => {
            backup_record::forget(session, &name).await;
            Err(Failure::new(volumes::MISSING_REPOSITORY).context(&name))
        }
        opened => Ok(opened?),
    }
}

pub(super) fn list(flags: &BackupFlags, location: &Path) -> Result<ExitCode, Failure> {
    let listing = open(flags, location)?.list()?;
    if flags.output.is_some() {
        let items: Vec<_> = listing.backups.iter().map(to_json).collect();
        std::println!(
            "{}",
            serde_json::to_string_pretty(&json!({ "items": items, "unreadable": listing.unreadable }))?
        );
    } else if listing.backups.is_empty() {
        eprintln!("the repository has no backups");
    } else {
        let columns = ["ID", "TIME", "STATE", "ORIGIN", "CLUSTER", "VOLUMES", "SIZE", "ADDED"];
        print!("{}", ObjectTable::plain(&columns, listing.backups.iter().map(row).collect()).render(false));
        print_last_versions(&listing.backups);
    }
    listing.unreadable.iter().for_each(|problem| eprintln!("warning: {problem}"));
    Ok(exit_code(!listing.unreadable.is_empty()))
}

pub(super) fn verify(flags: &BackupFlags, location: &Path) -> Result<ExitCode, Failure> {
    let repository = open(flags, location)?;
    let _lease = repository.lease_for_reading();
    let listing = repository.list()?;
    let count = listing.backups.len();
    eprintln!("reading all data of {}", counted(count, "backup"));
    let mut problems = repository.verify(&listing);
    if !listing.backups.iter().any(BackupManifest::is_complete) {
        problems.push("the repository has no complete backup".into());
    }
    if flags.output.is_some() {
        std::println!("{}", serde_json::to_string_pretty(&json!({ "backups": count, "problems": problems }))?);
    } else if problems.is_empty() {
        println!("no damage was found in {}", counted(count, "backup"));
    }
    problems.iter().for_each(|problem| eprintln!("error: {problem}"));
    Ok(exit_code(!problems.is_empty()))
}

pub(super) fn prune(flags: &BackupFlags, location: &Path) -> Result<ExitCode, Failure> {
    let keep = flags.keep.ok_or_else(|| Failure::usage("pass --keep with the number of backups to retain"))?;
    let repository = open(flags, location)?;
    let expiry = volumes::apply_expiry(&repository, |backups| {
        let expiry = expired_forgetting(backups, keep.into(), &flags.forget_volume);
        flags.forget_volume.iter().for_each(|name| warn_unless_forgotten(name, backups, &expiry));
        expiry
    })?;
    print_kept(&expiry);
    let deleted = expiry.deleted;
    if flags.output.is_some() {
        std::println!("{}", serde_json::to_string_pretty(&json!({ "deleted": deleted }))?);
    } else {
        println!("deleted {} and the data that no backup needs", counted(deleted.len(), "backup"));
    }
    Ok(ExitCode::SUCCESS)
}

fn warn_unless_forgotten(name: &str, backups: &[BackupManifest], expiry: &Expiry) {
    let holders = backups.iter().filter(|backup| backup.volumes.iter().any(|volume| volume.name == name));
    let mut ids: Vec<&str> = holders.map(|backup| backup.id.as_str()).collect();
    if ids.is_empty() {
        eprintln!("warning: no backup has a PersistentVolume named {name}");
    }
    ids.retain(|id| !expiry.deleted.contains(*id) && !expiry.reduced.iter().any(|backup| backup.id == *id));
    if !ids.is_empty() {
        eprintln!("warning: volume {name} stays in the backups that have not expired: {}", ids.join(", "));
    }
}

fn print_kept(expiry: &Expiry) {
    for BackupManifest { id, volumes, .. } in &expiry.reduced {
        for SavedVolume { name, claim, .. } in volumes {
            eprintln!("note: the expired backup {id} keeps volume {name} ({claim})");
        }
    }
    if !expiry.reduced.is_empty() {
        eprintln!("note: {FORGET_ADVICE}");
    }
}

/// Names the data that the newest backup lacks, and the volumes that its cluster no longer saves.
fn print_last_versions(backups: &[BackupManifest]) {
    let Some(newest) = backups.last() else { return };
    print_skipped(newest);
    let expected = newest.expected_volumes();
    let mut versions = newest_versions(backups, &newest.cluster);
    versions.retain(|name, _| !expected.contains(name));
    for (backup, SavedVolume { name, claim, content, .. }) in versions.values() {
        let size = describe_size(content.size_bytes);
        eprintln!("note: backup {} has the last version of volume {name} ({claim}), with {size}", backup.id);
    }
    if !versions.is_empty() {
        eprintln!("note: {FORGET_ADVICE}");
    }
}

fn open(flags: &BackupFlags, location: &Path) -> Result<BackupRepository, Failure> {
    let (location, secrets) = read_repository_flags(location, flags.passphrase_file.as_deref(), &flags.s3)?;
    Ok(BackupRepository::open(&location, &secrets, false)?)
}

fn print_backup(flags: &BackupFlags, manifest: &BackupManifest, location: &str) -> Result<(), Failure> {
    if flags.output.is_some() {
        std::println!("{}", serde_json::to_string_pretty(&to_json(manifest))?);
    } else {
        let namespaces = manifest.volumes.iter().filter(|volume| holds_images(&volume.name)).count();
        let images = match namespaces {
            0 => String::new(),
            _ => format!(", the pushed images of {}", counted(namespaces, "namespace")),
        };
        println!(
            "{} backup {} is in {location}: all objects{images} and {} of {}, {} added",
            state(manifest),
            manifest.id,
            counted(count_volumes(manifest), "volume"),
            describe_size(manifest.size_bytes()),
            describe_size(manifest.added_bytes())
        );
    }
    let earlier = manifest.volumes.iter().filter(|volume| volume.time != manifest.time).count();
    if earlier > 0 {
        eprintln!(
            "note: took over {} from the partial backup that began at {}",
            counted(earlier, "volume"),
            manifest.began()
        );
    }
    print_skipped(manifest);
    for OmittedVolume { name, claim, reason } in &manifest.missing {
        if manifest.is_saved_alone(name) {
            eprintln!("error: volume {name} ({claim}) was saved, but {reason}");
        } else {
            eprintln!("error: volume {name} ({claim}) is missing from the backup: {reason}");
        }
    }
    if !manifest.is_complete() {
        eprintln!("note: run the command again with --retry to save only the missing volumes");
    }
    Ok(())
}

fn print_skipped(manifest: &BackupManifest) {
    let pins = manifest.expected_volumes();
    for OmittedVolume { name, claim, reason } in manifest.skipped.iter().filter(|one| !pins.contains(&*one.name)) {
        eprintln!("note: the data of volume {name} ({claim}) is not included: {reason}");
    }
}

fn to_json(manifest: &BackupManifest) -> Value {
    let images: Vec<_> = manifest.volumes.iter().filter(|volume| holds_images(&volume.name)).collect();
    let volumes: Vec<_> = manifest.volumes.iter().filter(|volume| manifest.counts(&volume.name)).collect();
    json!({
        "id": manifest.id, "time": manifest.time, "complete": manifest.is_complete(), "scheduled": manifest.scheduled,
        "cluster": manifest.cluster, "sizeBytes": manifest.size_bytes(), "addedBytes": manifest.added_bytes(),
        "volumes": volumes, "images": images, "missing": manifest.missing, "skipped": manifest.skipped,
        "reduced": manifest.reduced, "firstAttempt": manifest.first_attempt,
    })
}

fn count_volumes(manifest: &BackupManifest) -> usize {
    manifest.volumes.iter().filter(|volume| manifest.counts(&volume.name)).count()
}

fn row(manifest: &BackupManifest) -> Vec<String> {
    let saved = count_volumes(manifest);
    let expected = manifest.expected_volumes().into_iter().filter(|name| manifest.counts(name)).count();
    vec![
        manifest.id.clone(),
        Timestamp::parse(&manifest.time).map_or_else(String::new, Timestamp::rfc3339),
        state(manifest).to_owned(),
        if manifest.scheduled { "scheduled" } else { "manual" }.to_owned(),
        manifest.cluster.chars().take(8).collect(),
        format!("{saved}/{expected}"),
        format_size(manifest.size_bytes()),
        format_size(manifest.added_bytes()),
    ]
}

fn state(manifest: &BackupManifest) -> &'static str {
    if manifest.reduced {
        "reduced"
    } else if manifest.is_complete() {
        "complete"
    } else {
        "partial"
    }
}

fn exit_code(is_failed: bool) -> ExitCode {
    if is_failed { ExitCode::from(FAILED) } else { ExitCode::SUCCESS }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_does_not_count_pushed_images_or_pins_as_volumes() {
        let saved = |name: &str| SavedVolume { name: name.into(), ..SavedVolume::default() };
        let missing = |name: &str| OmittedVolume { name: name.into(), ..OmittedVolume::default() };
        let manifest = BackupManifest {
            volumes: vec![saved("pvc-1"), saved("images_shop"), saved("pvc-2"), saved("pvc-pin")],
            skipped: vec![missing("pvc-pin")],
            missing: vec![missing("pvc-3"), missing("images_blog")],
            ..BackupManifest::default()
        };
        assert_eq!(row(&manifest)[5], "2/3");
    }
}

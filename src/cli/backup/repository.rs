//! `shoal backup --volumes`, and `list`, `verify` and `prune` of a repository. Only the first needs a cluster.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use http::Method;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio_util::compat::FuturesAsyncReadCompatExt as _;

use super::access::{ApiHosts, read_repository_flags};
use super::progress::{describe_size, format_size};
use crate::arguments::backup::BackupFlags;
use crate::client::{self, Session};
use crate::failure::{FAILED, Failure};
use crate::get::table::ObjectTable;
use shoal_actors::cluster::backups::volumes;
use shoal_archive::{BackupManifest, BackupRepository, Error, OmittedVolume, expired_overall};
use shoal_model::Timestamp;
use shoal_world::clock::{Clock as _, SystemClock};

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
    let repository = Arc::new(volumes::blocking(move || BackupRepository::open(&location, &secrets, true)).await?);
    let hosts = ApiHosts::new(&session);
    let manifest = volumes::back_up(&hosts, &repository, objects.into(), time, false).await;
    drop(hosts);
    let manifest = manifest.map_err(|error| Failure::from(error).context("no backup was recorded"))?;
    print_backup(flags, &manifest, &name)?;
    let mut is_failed = !manifest.is_complete();
    if let Some(keep) = flags.keep {
        match volumes::prune(repository, manifest, keep.into()).await {
            Ok(deleted) => deleted.iter().for_each(|id| eprintln!("deleted backup {id}")),
            Err(error) => {
                eprintln!("warning: failed to delete old backups: {error}");
                is_failed |= !matches!(error, Error::Locked(_));
            }
        }
    }
    Ok(exit_code(is_failed))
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
    let deleted = open(flags, location)?.prune(|backups| expired_overall(backups, keep.into()))?;
    if flags.output.is_some() {
        std::println!("{}", serde_json::to_string_pretty(&json!({ "deleted": deleted }))?);
    } else {
        println!("deleted {} and the data that no backup needs", counted(deleted.len(), "backup"));
    }
    Ok(ExitCode::SUCCESS)
}

fn open(flags: &BackupFlags, location: &Path) -> Result<BackupRepository, Failure> {
    let (location, secrets) = read_repository_flags(location, flags.passphrase_file.as_deref(), &flags.s3)?;
    Ok(BackupRepository::open(&location, &secrets, false)?)
}

fn print_backup(flags: &BackupFlags, manifest: &BackupManifest, location: &str) -> Result<(), Failure> {
    if flags.output.is_some() {
        std::println!("{}", serde_json::to_string_pretty(&to_json(manifest))?);
    } else {
        println!(
            "{} backup {} is in {location}: all objects and {} of {}, {} added",
            state(manifest),
            manifest.id,
            counted(manifest.volumes.len(), "volume"),
            describe_size(manifest.size_bytes()),
            describe_size(manifest.added_bytes())
        );
    }
    for OmittedVolume { name, claim, reason } in &manifest.skipped {
        eprintln!("note: the data of volume {name} ({claim}) is not included: {reason}");
    }
    for OmittedVolume { name, claim, reason } in &manifest.missing {
        eprintln!("error: volume {name} ({claim}) is missing from the backup: {reason}");
    }
    Ok(())
}

fn to_json(manifest: &BackupManifest) -> Value {
    json!({
        "id": manifest.id, "time": manifest.time, "complete": manifest.is_complete(), "scheduled": manifest.scheduled,
        "cluster": manifest.cluster, "sizeBytes": manifest.size_bytes(), "addedBytes": manifest.added_bytes(),
        "volumes": manifest.volumes, "missing": manifest.missing, "skipped": manifest.skipped,
    })
}

fn row(manifest: &BackupManifest) -> Vec<String> {
    vec![
        manifest.id.clone(),
        Timestamp::parse(&manifest.time).map_or_else(String::new, Timestamp::rfc3339),
        state(manifest).to_owned(),
        if manifest.scheduled { "scheduled" } else { "manual" }.to_owned(),
        manifest.cluster.chars().take(8).collect(),
        format!("{}/{}", manifest.volumes.len(), manifest.volumes.len() + manifest.missing.len()),
        format_size(manifest.size_bytes()),
        format_size(manifest.added_bytes()),
    ]
}

fn state(manifest: &BackupManifest) -> &'static str {
    if manifest.is_complete() { "complete" } else { "partial" }
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn exit_code(is_failed: bool) -> ExitCode {
    if is_failed { ExitCode::from(FAILED) } else { ExitCode::SUCCESS }
}

//! `shoal backup FILE` and `shoal restore FILE`, while the cluster runs.
//!
//! `restore` has the second command and `report` its output; `list` is `shoal backup list`; `progress` serves both.
//! `repository` has the commands for backups with volume data, `volumes` restores that data, and `access` connects them.

pub(crate) mod access;
mod automatic;
mod host_paths;
mod images;
mod key;
mod list;
pub(crate) mod progress;
mod report;
mod repository;
pub(crate) mod restore;
mod schedule;
mod survey;
mod versions;
mod volume_action;
mod volumes;

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use http::Method;
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio_util::compat::FuturesAsyncReadCompatExt;

use self::progress::{PhaseProgress, describe_size};
pub use self::restore::restore;
use super::actors::QUORUM;
use super::arguments::backup::BackupFlags;
use super::client::resources::items;
use super::client::{self, JSON, Session};
use super::failure::Failure;
use shoal_store::backup::encryption::{BackupFile, BackupKeys};
use shoal_store::backup::{Head, verify};

pub(crate) const BACKUP: &str = "/shoal/v1/backup";
/// Bytes read from the server at a time.
const CHUNK_BYTES: usize = 64 * 1024;

/// Runs `shoal backup`.
pub fn run(flags: &BackupFlags) -> Result<ExitCode, Failure> {
    if flags.file == Path::new("schedule") {
        return run_schedule(flags);
    }
    if flags.every.is_some() || flags.off {
        return Err(Failure::usage("--every and --off apply only to `shoal backup schedule`"));
    }
    if flags.keep.is_some() && !flags.volumes && (flags.repository.is_none() || flags.file != Path::new("prune")) {
        return Err(Failure::usage("--keep applies only to --volumes, to `schedule` and to `prune REPOSITORY`"));
    }
    if flags.client.namespace.is_some() {
        eprintln!("warning: --namespace is ignored: a backup always covers the whole cluster");
    }
    // Without a second argument, these words are file names, as they were before repositories existed.
    match (flags.file.to_str(), &flags.repository) {
        (Some(word @ ("list" | "ls" | "verify" | "prune")), None) if flags.volumes => Err(Failure::usage(format!(
            "`shoal backup {word}` takes a repository instead of --volumes; use ./{word} for a directory of that name"
        ))),
        (_, None) if flags.volumes => client::run(repository::back_up(flags, BACKUP)),
        (_, None) if access::is_bucket(&flags.file) => Err(Failure::usage("pass --volumes to back up to a bucket")),
        (_, None) => write_file(flags),
        (Some("list" | "ls"), Some(location)) => repository::list(flags, location),
        (Some("verify"), Some(location)) if access::is_repository(location) => repository::verify(flags, location),
        (Some("verify"), Some(file)) => verify_file(flags, file),
        (Some("prune"), Some(location)) => repository::prune(flags, location),
        (_, Some(_)) => Err(Failure::usage("expected one file, or list, verify, prune or schedule and a repository")),
    }
}

fn run_schedule(flags: &BackupFlags) -> Result<ExitCode, Failure> {
    match &flags.repository {
        _ if flags.output.is_some() => Err(Failure::usage("`shoal backup schedule` has no --output")),
        Some(location) => client::run(schedule::start(flags, location)),
        None if flags.off => client::run(schedule::stop(flags)),
        None => Err(Failure::usage("pass a repository or --off; use ./schedule for a file of that name")),
    }
}

fn verify_file(flags: &BackupFlags, path: &Path) -> Result<ExitCode, Failure> {
    let keys = keys_to_read(path, flags.passphrase_file.as_deref(), flags.identity_file.as_deref())?;
    let (head, objects) = verify(keys.reader(path).map_err(about(path))?).map_err(about(path))?;
    if flags.output.is_some() {
        std::println!("{}", serde_json::to_string_pretty(&json!({ "backups": 1, "problems": [] }))?);
    } else {
        println!(
            "the backup is intact: {objects} objects as of revision {}, made {}; no volume data",
            head.revision, head.time
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn keys_to_read(
    backup: &Path,
    passphrase_file: Option<&Path>,
    identity_file: Option<&Path>,
) -> Result<BackupKeys, Failure> {
    match (passphrase_file, identity_file.or(automatic::key_of(backup).as_deref())) {
        (Some(file), _) => BackupKeys::of_passphrase(file).map_err(about(file)),
        (_, Some(file)) => BackupKeys::of_identities(file).map_err(about(file)),
        _ => Ok(BackupKeys::default()),
    }
}

/// Writes a backup file, or lists the scheduled backups.
fn write_file(flags: &BackupFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let session = Session::open(&flags.client).await?;
        if flags.is_list() {
            return list::run(&session, flags).await;
        }
        if flags.is_word("key") {
            return key::run(&session, flags).await.map(|()| ExitCode::SUCCESS);
        }
        let keys = keys_to_write(&session, flags).await?;
        eprintln!("backing up the objects of the cluster at {}", session.url());
        let (head, objects) = fetch(&session, &flags.file, &keys).await?;
        let path = flags.file.display().to_string();
        if flags.output.is_some() {
            let result = json!({ "path": path, "objects": objects, "revision": head.revision, "time": head.time });
            std::println!("{}", serde_json::to_string_pretty(&result)?);
        } else {
            println!("{objects} objects as of revision {} are in {path}", head.revision);
        }
        eprintln!(
            "note: a backup file holds no volume data; `shoal backup --volumes` also saves local volumes and pushed images"
        );
        if automatic::is_restoring(&session).await {
            eprintln!("warning: a restore is in progress, so the backup may hold a partly restored cluster");
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Whom the flags want a backup written for, or else the cluster's settings.
async fn keys_to_write(session: &Session, flags: &BackupFlags) -> Result<BackupKeys, Failure> {
    if let Some(file) = &flags.passphrase_file {
        return BackupKeys::of_passphrase(file).map_err(about(file));
    }
    if flags.plain {
        return Ok(BackupKeys::default());
    }
    let mut recipients = flags.recipient.clone();
    if recipients.is_empty() {
        let said = session.get(QUORUM, JSON).await?;
        recipients.extend(items(&said, "backupRecipients").iter().filter_map(|one| one.as_str().map(str::to_owned)));
    }
    if recipients.is_empty() {
        return Err(Failure::usage(
            "a backup holds every Secret, so it needs a key: pass --passphrase-file or --recipient, or set \
             backup.recipients; to write it unencrypted, pass --plain",
        ));
    }
    Ok(BackupKeys::for_recipients(&recipients)?)
}

/// Names the file that an error is about.
fn about<E: Into<Failure>>(file: &Path) -> impl Fn(E) -> Failure {
    move |error| error.into().context(&file.display().to_string())
}

/// Fetches a backup, checks all of it, and only then gives it its name. Mode 0600: Secrets are in it.
async fn fetch(session: &Session, path: &Path, keys: &BackupKeys) -> Result<(Head, u64), Failure> {
    let unwritable = |error: io::Error| Failure::from(error).context(&format!("cannot write {}", path.display()));
    let draft = beside(path, "part");
    let _ = std::fs::remove_file(&draft);
    // Before the cluster is asked: where there is no room for a file, none is made.
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft).map_err(unwritable)?;
    let done = async {
        fetch_into(session, keys.writer(file).map_err(unwritable)?, &unwritable).await?;
        let found = verify(keys.reader(&draft)?)?;
        rename(&draft, path).map_err(unwritable)?;
        Ok(found)
    };
    let done = done.await;
    if done.is_err() {
        let _ = std::fs::remove_file(&draft);
    }
    done
}

async fn fetch_into(
    session: &Session,
    mut file: BackupFile,
    unwritable: &impl Fn(io::Error) -> Failure,
) -> Result<(), Failure> {
    let request = client::request(Method::GET, BACKUP, "*/*", None)?;
    let stream = session.client.request_stream(request).await.map_err(|error| session.explain(error))?;
    let mut stream = stream.compat();
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut progress = PhaseProgress::start();
    let mut received = 0;
    loop {
        let read = stream.read(&mut chunk).await?;
        received += read as u64;
        progress.show(|| format!("received {} of the cluster's objects", describe_size(received)));
        if read == 0 {
            return file.finish().map_err(unwritable);
        }
        file.write(chunk.get(..read).unwrap_or_default()).map_err(unwritable)?;
    }
}

fn rename(draft: &Path, path: &Path) -> io::Result<()> {
    std::fs::rename(draft, path)?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(dir)?.sync_all()
}

fn beside(path: &Path, extension: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{extension}"));
    name.into()
}

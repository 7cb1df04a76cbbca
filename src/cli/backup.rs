//! `shoal backup FILE` and `shoal restore FILE`, while the cluster runs.
//!
//! `difference` compares a backup with what the cluster has.

mod difference;

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use http::{Method, Request, header};
use tokio::io::AsyncReadExt;
use tokio_util::compat::FuturesAsyncReadCompatExt;

use self::difference::{Difference, compare};
use super::actors::QUORUM;
use super::arguments::cluster::{BackupFlags, RestoreFlags};
use super::client::resources::items;
use super::client::{self, JSON, Session};
use super::failure::{FAILED, Failure};
use shoal_api::backup::{Batch, RestoreWrite, Restored};
use shoal_plan::cluster::restore::PASSES;
use shoal_store::Txn;
use shoal_store::backup::encryption::{BackupBytes, BackupFile, BackupKeys};
use shoal_store::backup::{BackupReader, Head, verify};

const BACKUP: &str = "/shoal/v1/backup";
const RESTORE: &str = "/shoal/v1/restore";
/// A batch is sent once its objects have this many bytes.
const BATCH_BYTES: usize = 1024 * 1024;
/// Bytes read from the server at a time.
const CHUNK_BYTES: usize = 64 * 1024;

/// Runs `shoal backup`.
pub fn run(flags: &BackupFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let session = Session::open(&flags.client).await?;
        let (head, objects) = fetch(&session, &flags.file, &keys_to_write(&session, flags).await?).await?;
        println!("{objects} objects as of revision {} are in {}", head.revision, flags.file.display());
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
            "a backup holds every Secret: give --passphrase-file or --recipient, set backup.recipients, or say --plain",
        ));
    }
    Ok(BackupKeys::for_recipients(&recipients)?)
}

/// Names the file that an error is about.
fn about<E: Into<Failure>>(file: &Path) -> impl Fn(E) -> Failure {
    move |error| error.into().context(&file.display().to_string())
}

/// Runs `shoal restore`.
pub fn restore(flags: &RestoreFlags) -> Result<ExitCode, Failure> {
    let keys = match (&flags.passphrase_file, &flags.identity_file) {
        (Some(file), _) => BackupKeys::of_passphrase(file).map_err(about(file))?,
        (_, Some(file)) => BackupKeys::of_identities(file).map_err(about(file))?,
        _ => BackupKeys::default(),
    };
    let mut file = keys.reader(&flags.file).map_err(about(&flags.file))?;
    let (head, objects) = verify(&mut file).map_err(about(&flags.file))?;
    println!("{objects} objects as of revision {}, made {}", head.revision, head.time);
    client::run(async {
        let session = Session::open(&flags.client).await?;
        // What the cluster has now is for nobody but this process.
        let (now, own) = (beside(&flags.file, "now"), BackupKeys::for_recipients(&[])?);
        let (current, _) = fetch(&session, &now, &own).await?;
        if current.cluster != head.cluster {
            eprintln!(
                "note: it is of another cluster; what was signed by that one's authority is not good in this one"
            );
        }
        let outcome = apply(&session, file, own.reader(&now)?, flags.dry_run).await;
        let _ = std::fs::remove_file(&now);
        let told = outcome?;
        println!("{}{}", if flags.dry_run { "would have: " } else { "" }, told.text());
        if told.left_out.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        eprintln!("{} of them cannot be read by this release and were left out:", told.left_out.len());
        told.left_out.iter().for_each(|object| eprintln!("  {object}"));
        Ok(ExitCode::from(FAILED))
    })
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
    loop {
        let read = stream.read(&mut chunk).await?;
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

/// What a restore did.
#[derive(Debug, Default)]
struct RestoreTotals {
    created: u64,
    updated: u64,
    deleted: u64,
    same: u64,
    own: u64,
    /// What the cluster could not read, each with the reason.
    left_out: Vec<String>,
}

impl RestoreTotals {
    fn count(&mut self, difference: &Difference) {
        match difference {
            Difference::Create(_) => self.created += 1,
            Difference::Update(_) => self.updated += 1,
            Difference::Delete(_) => self.deleted += 1,
            Difference::Same => self.same += 1,
            Difference::Own => self.own += 1,
        }
    }

    fn text(&self) -> String {
        format!(
            "created {}, updated {}, deleted {}; {} were the same, {} of the cluster's own were left alone",
            self.created, self.updated, self.deleted, self.same, self.own
        )
    }
}

/// Sends what differs, owners before what they own, deletions last.
async fn apply(
    session: &Session,
    mut backup: Box<dyn BackupBytes>,
    mut now: Box<dyn BackupBytes>,
    dry_run: bool,
) -> Result<RestoreTotals, Failure> {
    let mut told = RestoreTotals::default();
    for pass in 0..=PASSES {
        let mut batch = Pending::default();
        backup.rewind().and_then(|()| now.rewind())?;
        let mut differences = compare(BackupReader::open(&mut backup)?, BackupReader::open(&mut now)?);
        while let Some(difference) = differences.next_difference()? {
            if pass == 0 {
                told.count(&difference);
            }
            if let Some(change) = difference.change(pass).filter(|_| !dry_run)
                && let Some(full) = batch.push(change)
            {
                told.left_out.extend(send(session, full).await?);
            }
        }
        told.left_out.extend(send(session, std::mem::take(&mut batch.changes)).await?);
    }
    Ok(told)
}

/// Changes that wait for their batch to be full.
#[derive(Default)]
struct Pending {
    changes: Vec<RestoreWrite>,
    bytes: usize,
}

impl Pending {
    /// Adds a change; gives those before it where it does not fit.
    fn push(&mut self, change: RestoreWrite) -> Option<Vec<RestoreWrite>> {
        let size = change.value.as_ref().map_or(0, bytes::Bytes::len);
        let full = self.changes.len() >= Txn::MAX_OPS || (self.bytes + size > BATCH_BYTES && !self.changes.is_empty());
        let before = full.then(|| std::mem::take(&mut self.changes));
        self.bytes = if full { size } else { self.bytes + size };
        self.changes.push(change);
        before
    }
}

/// Gives the objects that the cluster left out.
async fn send(session: &Session, changes: Vec<RestoreWrite>) -> Result<Vec<String>, Failure> {
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    let body = rmp_serde::to_vec_named(&Batch(changes))?;
    let request = Request::builder().method(Method::POST).uri(RESTORE).header(header::ACCEPT, JSON);
    let request = request.header(header::CONTENT_TYPE, "application/msgpack").body(body)?;
    let answer = session.client.request::<Restored>(request).await.map_err(|error| session.explain(error))?;
    Ok(answer.left_out)
}

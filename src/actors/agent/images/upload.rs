//! Receives image archives from `shoal image import --all-nodes` into `DATA/image-uploads`, and imports them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::{ImageServices, NodeImages, check_free_space, display_names};
use shoal_api::handlers::image_upload::{UploadState, UploadStep};
use shoal_kube::status::{Reason, Status};
use shoal_runtime::images::progress::TransferCounter;
use shoal_world::task::{spawn_blocking, spawn_bounded};

const DIRECTORY: &str = "image-uploads";
const MAX_UPLOADS: usize = 4;
/// An upload is deleted if its client sends no request for this long.
const IDLE_TIMEOUT: Duration = Duration::from_mins(2);
/// How long a request waits for the import's result before it returns the progress.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

type ImportResult = Option<Result<Vec<String>, String>>;

/// The uploads in progress, by ID.
#[derive(Default)]
pub(super) struct Uploads {
    active: Mutex<BTreeMap<u64, Upload>>,
    last_id: AtomicU64,
}

struct Upload {
    file: Arc<UploadFile>,
    size_bytes: u64,
    received_bytes: u64,
    last_request: Instant,
    /// Set once the import has started.
    result: Option<watch::Receiver<ImportResult>>,
}

/// Deleted when neither the upload nor a running import refers to it.
struct UploadFile {
    path: PathBuf,
    file: File,
    progress: Arc<TransferCounter>,
}

impl Drop for UploadFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

impl Uploads {
    /// Deletes the uploads that their clients have abandoned.
    pub(super) fn expire(&self) {
        self.active.lock().retain(|_, upload| upload.last_request.elapsed() < IDLE_TIMEOUT);
    }

    fn with<T>(&self, id: u64, job: impl FnOnce(&mut Upload) -> Result<T, Status>) -> Result<T, Status> {
        let missing =
            || Status::new(Reason::Conflict, "the upload expired or the node restarted; run the import again");
        let mut active = self.active.lock();
        let upload = active.get_mut(&id).ok_or_else(missing)?;
        upload.last_request = Instant::now();
        job(upload)
    }
}

/// Deletes the uploads of an earlier process.
pub(super) fn remove_leftovers(data: &Path) {
    if let Err(error) = shoal_runtime::directory::remove(&data.join(DIRECTORY)) {
        tracing::warn!(%error, "failed to delete unfinished image uploads");
    }
}

/// Performs one step.
pub(in crate::agent) async fn perform(
    parts: &ImageServices,
    step: UploadStep,
    chunk: Bytes,
) -> Result<UploadState, Status> {
    match step {
        UploadStep::Begin { size_bytes } => begin(parts, size_bytes).await,
        UploadStep::Write { id, offset } => write(&parts.images.uploads, id, offset, chunk).await,
        UploadStep::Import { id } => import(parts, id).await,
        UploadStep::Discard { id } => {
            parts.images.uploads.active.lock().remove(&id);
            Ok(UploadState::Discarded)
        }
    }
}

async fn begin(parts: &ImageServices, size_bytes: u64) -> Result<UploadState, Status> {
    let data = parts.images.data.get().ok_or_else(|| Status::internal("this node has no data directory"))?;
    // The upload, the extracted archive and the unpacked layers exist side by side.
    let space = check_free_space(parts, size_bytes.saturating_mul(3)).await;
    space.map_err(|reason| Status::new(Reason::InsufficientStorage, reason))?;
    let uploads = &parts.images.uploads;
    uploads.expire();
    let mut active = uploads.active.lock();
    if active.len() >= MAX_UPLOADS {
        let reason =
            format!("{MAX_UPLOADS} uploads are in progress; abandoned ones expire after {}s", IDLE_TIMEOUT.as_secs());
        return Err(Status::new(Reason::Conflict, reason));
    }
    // Based on the time, so that an ID of an earlier process does not name another upload.
    let id = (uploads.last_id.load(Ordering::Relaxed) + 1).max(parts.clock.now().0.unsigned_abs());
    uploads.last_id.store(id, Ordering::Relaxed);
    let file = Arc::new(create(&data.join(DIRECTORY), id).map_err(|error| write_failure(&error))?);
    active.insert(id, Upload { file, size_bytes, received_bytes: 0, last_request: Instant::now(), result: None });
    Ok(UploadState::Receiving { id })
}

fn create(directory: &Path, id: u64) -> io::Result<UploadFile> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let path = directory.join(id.to_string());
    Ok(UploadFile { file: File::create(&path)?, progress: TransferCounter::of_import(&path), path })
}

async fn write(uploads: &Uploads, id: u64, offset: u64, chunk: Bytes) -> Result<UploadState, Status> {
    let end = offset.saturating_add(chunk.len() as u64);
    let file = uploads.with(id, |upload| {
        if offset > upload.received_bytes || end > upload.size_bytes || upload.result.is_some() {
            return Err(incomplete(upload, &format!("cannot write bytes {offset} to {end}")));
        }
        Ok(Arc::clone(&upload.file))
    })?;
    let written = spawn_blocking(move || file.file.write_all_at(&chunk, offset)).await;
    written.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| write_failure(&error))?;
    uploads.with(id, |upload| {
        upload.received_bytes = upload.received_bytes.max(end);
        Ok(UploadState::Receiving { id })
    })
}

async fn import(parts: &ImageServices, id: u64) -> Result<UploadState, Status> {
    let (mut result, file) = parts.images.uploads.with(id, |upload| {
        if upload.received_bytes < upload.size_bytes {
            return Err(incomplete(upload, "cannot import the archive"));
        }
        let result = upload.result.get_or_insert_with(|| start_import(parts, Arc::clone(&upload.file)));
        Ok((result.clone(), Arc::clone(&upload.file)))
    })?;
    let finished = async { result.wait_for(Option::is_some).await.ok().and_then(|result| result.clone()) };
    match timeout(POLL_TIMEOUT, finished).await {
        Ok(Some(Ok(images))) => Ok(UploadState::Imported { images }),
        Ok(Some(Err(reason))) => Err(Status::bad_request(reason)),
        Ok(None) => Err(Status::internal("the import was aborted; see the node's log")),
        Err(_) => Ok(UploadState::Importing { progress: file.progress.read() }),
    }
}

/// The import outlives the request that starts it, and ends by itself.
fn start_import(parts: &ImageServices, file: Arc<UploadFile>) -> watch::Receiver<ImportResult> {
    let (sender, result) = watch::channel(None);
    let node = NodeImages::new(parts.clone());
    spawn_bounded(async move {
        let names = node.import(&file.path).await.map(|images| images.iter().flat_map(display_names).collect());
        let path = file.path.display().to_string();
        drop(file);
        sender.send_replace(Some(names.map_err(|error| error.to_string().replace(&path, "the archive"))));
    });
    result
}

fn incomplete(upload: &Upload, what: &str) -> Status {
    Status::bad_request(format!("{what}: received {} of {} bytes", upload.received_bytes, upload.size_bytes))
}

fn write_failure(error: &io::Error) -> Status {
    Status::internal(format!("failed to store the upload: {error}"))
}

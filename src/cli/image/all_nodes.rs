//! `shoal image import --all-nodes`: uploads an archive to every node through the API, and prints each node's result.

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::process::ExitCode;
use std::time::Duration;

use futures::StreamExt as _;
use http::{Request, header};

use super::input::{self, ArchiveInput};
use crate::arguments::ClientFlags;
use crate::client::{JSON, Session};
use crate::failure::Failure;
use shoal_api::handlers::image_upload::{CHUNK_BYTES, UploadState, UploadStep};
use shoal_client::image::progress::{self, ProgressLine};
use shoal_kube::json::{list, text};

const CONCURRENT_NODES: usize = 8;
/// Attempts of a request that fails temporarily.
const MAX_ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);

/// One archive on its way to all nodes.
struct Distribution {
    session: Session,
    file: File,
    size_bytes: u64,
    /// Bytes of all nodes that need no more sending, including those of failed nodes.
    sent_bytes: Cell<u64>,
}

/// Runs the command. It fails if any node does.
pub async fn import(flags: &ClientFlags, archive: &ArchiveInput) -> Result<ExitCode, Failure> {
    let file =
        File::open(&archive.path).map_err(|error| Failure::new(format!("cannot read {}: {error}", archive.name)))?;
    let size_bytes = file.metadata()?.len();
    let session = Session::open(flags).await?;
    // Only administrators may read this: other users get one error instead of one for each node.
    session.get(crate::members::PATH, JSON).await?;
    let nodes = session.get("/api/v1/nodes", JSON).await?;
    let names: Vec<&str> = list(&nodes, "/items").iter().map(|node| text(node, "/metadata/name")).collect();
    let distribution = Distribution { session, file, size_bytes, sent_bytes: Cell::new(0) };
    let (line, finished) = (ProgressLine::default(), Cell::new(0));
    let uploads = futures::stream::iter(&names).map(async |name| {
        let result = distribution.import_on(name).await;
        finished.set(finished.get() + 1);
        line.clear();
        match &result {
            Ok(images) => images.iter().for_each(|image| println!("{name}: {image} imported")),
            Err(failure) => eprintln!("{name}: failed: {}", failure.message()),
        }
        result.ok()
    });
    let total_bytes = size_bytes.saturating_mul(names.len() as u64);
    let describe = async || {
        let sent = progress::describe(distribution.sent_bytes.get(), total_bytes);
        Some(format!("{} of {} nodes finished; uploading {sent}", finished.get(), names.len()))
    };
    let architectures = architectures(&nodes);
    let uploads = uploads.buffer_unordered(CONCURRENT_NODES).collect::<Vec<Option<Vec<String>>>>();
    let (results, warnings) =
        tokio::join!(line.show_during(uploads, describe), archive.platform_warnings(&architectures));
    let imported = results.iter().flatten().take(1).flatten();
    imported.filter_map(|image| input::pull_policy_note(image)).for_each(|note| eprintln!("note: {note}"));
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    let succeeded = results.iter().flatten().count();
    println!("imported on {succeeded} of {} nodes", names.len());
    Ok(if succeeded == names.len() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

impl Distribution {
    /// Returns the names of the imported images.
    async fn import_on(&self, node: &str) -> Result<Vec<String>, Failure> {
        let mut offset = 0;
        let result = async {
            let begun = self.request(node, UploadStep::Begin { size_bytes: self.size_bytes }, &[]).await?;
            let UploadState::Receiving { id } = begun else { return Err(unexpected(&begun)) };
            let result = self.upload_and_import(node, id, &mut offset).await;
            // The node deletes the upload by itself if this fails.
            let _ = self.send(node, UploadStep::Discard { id }, &[]).await;
            result
        }
        .await;
        self.sent_bytes.set(self.sent_bytes.get() + self.size_bytes - offset);
        result
    }

    async fn upload_and_import(&self, node: &str, id: u64, offset: &mut u64) -> Result<Vec<String>, Failure> {
        while *offset < self.size_bytes {
            let length = (self.size_bytes - *offset).min(CHUNK_BYTES as u64);
            let mut chunk = vec![0; length as usize];
            self.file.read_exact_at(&mut chunk, *offset)?;
            self.request(node, UploadStep::Write { id, offset: *offset }, &chunk).await?;
            *offset += length;
            self.sent_bytes.set(self.sent_bytes.get() + length);
        }
        // The node holds each request for a moment, and fails it once the import has failed.
        loop {
            match self.request(node, UploadStep::Import { id }, &[]).await? {
                UploadState::Importing { .. } => {}
                UploadState::Imported { images } => return Ok(images),
                other => return Err(unexpected(&other)),
            }
        }
    }

    /// Sends a step, and repeats it after a temporary failure.
    async fn request(&self, node: &str, step: UploadStep, chunk: &[u8]) -> Result<UploadState, Failure> {
        let mut attempts = 1;
        loop {
            match self.send(node, step, chunk).await {
                Ok(state) => return Ok(state),
                Err(kube::Error::Api(status)) if status.code == 404 => {
                    return Err(Failure::new(format!(
                        "the API at {} runs an older release that does not accept image uploads; upgrade it, or \
                         select an upgraded voter with --server",
                        self.session.url()
                    )));
                }
                Err(error) if attempts < MAX_ATTEMPTS && is_temporary(&error) => attempts += 1,
                Err(kube::Error::Api(status)) => return Err(Failure::new(status.message)),
                Err(error) => return Err(self.session.explain(error)),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn send(&self, node: &str, step: UploadStep, chunk: &[u8]) -> Result<UploadState, kube::Error> {
        let request = Request::post(step.path(node)).header(header::CONTENT_TYPE, "application/octet-stream");
        let request = request.body(chunk.to_vec()).map_err(kube::Error::HttpError)?;
        let response = tokio::time::timeout(REQUEST_TIMEOUT, self.session.client.request(request)).await;
        response.unwrap_or_else(|elapsed| Err(kube::Error::Service(elapsed.into())))
    }
}

/// The distinct architectures in a list of Nodes.
fn architectures(nodes: &serde_json::Value) -> Vec<&str> {
    let mut found = Vec::new();
    for architecture in list(nodes, "/items").iter().map(|node| text(node, "/status/nodeInfo/architecture")) {
        if !architecture.is_empty() && !found.contains(&architecture) {
            found.push(architecture);
        }
    }
    found
}

fn is_temporary(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => [408, 429, 503, 504].contains(&status.code),
        kube::Error::HyperError(_) | kube::Error::Service(_) => true,
        _ => false,
    }
}

fn unexpected(state: &UploadState) -> Failure {
    Failure::new(format!("unexpected response from the node: {state:?}"))
}

//! The owner's end of a job: it serves a node's requests for files, and limits them to the job's volumes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ring::digest::{SHA256, digest};
use tokio::time::timeout;

use crate::files::FileStore;
use crate::job::{FileReply, FileRequest, JobOutcome, JobStream, NodeMessage, VolumeJob, receive_from_node, send};
use crate::volume::VOLUMES;
use shoal_world::task::spawn_blocking;

/// A node sends a heartbeat every second, but a pack may need minutes on a slow link.
const MESSAGE_TIMEOUT: Duration = Duration::from_mins(5);
/// Maximum length of a node's error message, in characters.
const MAX_MESSAGE: usize = 1000;

/// Why a job has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JobError {
    /// The node failed or was lost. Other nodes may still succeed.
    #[error("{0}")]
    Node(String),
    /// The repository failed.
    #[error(transparent)]
    Repository(io::Error),
}

/// Sends `job` and serves the node until it reports its result.
pub(crate) async fn run_job(
    stream: &mut dyn JobStream,
    job: &VolumeJob,
    store: &Arc<dyn FileStore>,
    report_progress: &(dyn Fn(u64) + Sync),
) -> Result<JobOutcome, JobError> {
    let scope = Arc::new(JobScope::of(job));
    with_node(send(stream, job)).await?;
    loop {
        match with_node(receive_from_node(stream)).await? {
            NodeMessage::Progress(bytes) => report_progress(bytes),
            NodeMessage::Done(result) => {
                let printable = |text: String| text.chars().filter(|c| !c.is_control()).take(MAX_MESSAGE).collect();
                return result.map_err(|message| JobError::Node(printable(message)));
            }
            NodeMessage::Request(request) => {
                let scope = scope.clone();
                let store = store.clone();
                let reply = spawn_blocking(move || scope.serve(&*store, request)).await;
                with_node(send(stream, &reply.map_err(|error| JobError::Repository(error.into()))??)).await?;
            }
        }
    }
}

pub(crate) async fn with_node<T>(exchange: impl Future<Output = io::Result<T>>) -> Result<T, JobError> {
    let result = timeout(MESSAGE_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    result.map_err(|error| JobError::Node(format!("lost contact with the node: {error}")))
}

/// The files that a job may access. A node can neither read key files nor change or delete any file.
struct JobScope {
    /// Each ends with a slash.
    directories: Vec<String>,
    may_write: bool,
}

impl JobScope {
    fn of(job: &VolumeJob) -> Self {
        let volumes = match job {
            VolumeJob::Survey(_)
            | VolumeJob::CheckTrash(_)
            | VolumeJob::Inventory
            | VolumeJob::ProbeDirectory(_)
            | VolumeJob::CheckImported(_)
            | VolumeJob::Import(_)
            | VolumeJob::Scan(_)
            | VolumeJob::Holdings { .. }
            | VolumeJob::Hold { .. }
            | VolumeJob::Recover { .. }
            | VolumeJob::RestoreImages(_) => &[],
            VolumeJob::Save { volumes, .. } => volumes.as_slice(),
            VolumeJob::Restore { volume, .. } => std::slice::from_ref(volume),
        };
        let directories = volumes.iter().map(|volume| format!("{VOLUMES}/{}/", volume.name)).collect();
        Self { directories, may_write: matches!(job, VolumeJob::Save { .. }) }
    }

    fn serve(&self, store: &dyn FileStore, request: FileRequest) -> Result<FileReply, JobError> {
        if !self.allows(&request) {
            return Err(JobError::Node("the node requested a file outside its job".into()));
        }
        let reply = match request {
            FileRequest::List(directory) => store.list(&directory).map(FileReply::Listed),
            FileRequest::Write(path, content) => store.write(&path, content).map(|()| FileReply::Written),
            FileRequest::Read(path, range) => match store.read(&path, range) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(FileReply::NotFound),
                content => content.map(FileReply::Content),
            },
        };
        reply.map_err(JobError::Repository)
    }

    fn allows(&self, request: &FileRequest) -> bool {
        let (FileRequest::List(path) | FileRequest::Read(path, _) | FileRequest::Write(path, _)) = request;
        let Some(path) = self.directories.iter().find_map(|directory| path.strip_prefix(directory)) else {
            return false;
        };
        match request {
            FileRequest::List(_) => matches!(path, "index" | "snapshots" | "data"),
            FileRequest::Read(..) => path == "config" || hash_in(path).is_some(),
            // A file is named after its content, so a write cannot change an existing file.
            FileRequest::Write(_, content) => {
                let hash: String = digest(&SHA256, content).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
                self.may_write && hash_in(path) == Some(&hash)
            }
        }
    }
}

/// The name of an index, a snapshot or a pack.
fn hash_in(path: &str) -> Option<&str> {
    let (directory, name) = path.rsplit_once('/')?;
    let is_hash = name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_known = matches!(directory, "index" | "snapshots") || directory == format!("data/{}", name.get(..2)?);
    (is_hash && is_known).then_some(name)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// The SHA-256 of no bytes.
    const HASH: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    #[test]
    fn node_reaches_only_the_volumes_of_its_job() {
        let scope = JobScope { directories: vec!["volumes/own/".into()], may_write: true };
        for (path, may_read, may_write) in [
            (format!("volumes/own/data/e3/{HASH}"), true, true),
            (format!("volumes/own/index/{HASH}"), true, true),
            (format!("volumes/own/index/{}", "0".repeat(64)), true, false),
            ("volumes/own/config".into(), true, false),
            (format!("volumes/own/keys/{HASH}"), false, false),
            (format!("volumes/own/../other/index/{HASH}"), false, false),
            (format!("volumes/owner/index/{HASH}"), false, false),
            (format!("cluster/snapshots/{HASH}"), false, false),
        ] {
            assert_eq!(scope.allows(&FileRequest::Read(path.clone(), None)), may_read, "{path}");
            assert_eq!(scope.allows(&FileRequest::Write(path.clone(), Bytes::new())), may_write, "{path}");
        }
        assert!(!scope.allows(&FileRequest::List("volumes/own/..".into())));
        let restore = JobScope { may_write: false, ..scope };
        assert!(!restore.allows(&FileRequest::Write(format!("volumes/own/index/{HASH}"), Bytes::new())));
    }
}

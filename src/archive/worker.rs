//! The node's end of a job: it reaches the repository's files through the job's connection.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::files::{ByteRange, FileStore};
use crate::job::{FileReply, FileRequest, JobOutcome, JobStream, NodeMessage, VolumeJob, receive, send};
use crate::s3::REQUEST_TIMEOUT;
use crate::source::ByteMeter;

const JOB_TIMEOUT: Duration = Duration::from_mins(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than the owner tries to reach its bucket.
const EXCHANGE_TIMEOUT: Duration = REQUEST_TIMEOUT.saturating_mul(2);

type PendingRequest = (FileRequest, std::sync::mpsc::Sender<FileReply>);

/// The work's link to the owner of the repository. After the connection has ended, every use fails.
#[derive(Clone)]
pub struct JobLink {
    requests: mpsc::Sender<PendingRequest>,
    unreported_bytes: Arc<AtomicU64>,
}

/// Receives a job and runs `work` on it. If the connection ends first, `work` still runs to its end, so that it can
/// clean up; it learns of that through its [`JobLink`].
pub async fn serve_job<F>(mut stream: Box<dyn JobStream>, work: impl FnOnce(VolumeJob, JobLink) -> F) -> io::Result<()>
where
    F: Future<Output = Result<JobOutcome, String>>,
{
    let job = receive_job(&mut *stream).await?;
    serve_received_job(stream, job, work).await
}

/// The first half of [`serve_job`].
pub async fn receive_job(stream: &mut dyn JobStream) -> io::Result<VolumeJob> {
    timeout(JOB_TIMEOUT, receive(stream)).await?
}

/// The second half of [`serve_job`].
pub async fn serve_received_job<F>(
    mut stream: Box<dyn JobStream>,
    job: VolumeJob,
    work: impl FnOnce(VolumeJob, JobLink) -> F,
) -> io::Result<()>
where
    F: Future<Output = Result<JobOutcome, String>>,
{
    let (requests, mut pending) = mpsc::channel(1);
    let link = JobLink { requests, unreported_bytes: Arc::default() };
    let unreported = link.unreported_bytes.clone();
    let (finish, mut finished) = tokio::sync::oneshot::channel();
    let working = async move { drop(finish.send(work(job, link).await)) };
    let relaying = async move {
        let mut heartbeat = std::pin::pin!(sleep(HEARTBEAT_INTERVAL));
        loop {
            let (message, reply_to) = tokio::select! {
                biased;
                outcome = &mut finished => (NodeMessage::Done(outcome.map_err(io::Error::other)?), None),
                () = &mut heartbeat => {
                    heartbeat.set(sleep(HEARTBEAT_INTERVAL));
                    (NodeMessage::Progress(unreported.swap(0, Ordering::Relaxed)), None)
                }
                Some((request, reply_to)) = pending.recv() => (NodeMessage::Request(request), Some(reply_to)),
            };
            timeout(EXCHANGE_TIMEOUT, send(&mut *stream, &message)).await??;
            if let Some(reply_to) = reply_to {
                let _ = reply_to.send(timeout(EXCHANGE_TIMEOUT, receive(&mut *stream)).await??);
            } else if matches!(message, NodeMessage::Done(_)) {
                // Dropping a stream of the mesh may discard unsent data, so the owner closes first.
                let _ = timeout(JOB_TIMEOUT, receive::<FileReply>(&mut *stream)).await;
                return Ok(());
            }
        }
    };
    futures::future::join(working, relaying).await.1
}

impl JobLink {
    /// Reports progress, and fails once the job is cancelled.
    pub fn meter(&self) -> ByteMeter {
        let link = self.clone();
        Arc::new(move |bytes| {
            link.unreported_bytes.fetch_add(bytes, Ordering::Relaxed);
            if link.is_cancelled() { Err(cancelled()) } else { Ok(()) }
        })
    }

    pub fn is_cancelled(&self) -> bool {
        self.requests.is_closed()
    }

    /// Completes when the job is cancelled.
    pub async fn cancelled(&self) {
        self.requests.closed().await;
    }

    fn exchange(&self, request: FileRequest) -> io::Result<FileReply> {
        let (reply_to, reply) = std::sync::mpsc::channel();
        self.requests.blocking_send((request, reply_to)).map_err(|_| cancelled())?;
        reply.recv().map_err(|_| cancelled())
    }
}

impl FileStore for JobLink {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        match self.exchange(FileRequest::List(directory.into()))? {
            FileReply::Listed(files) => Ok(files),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn directories(&self, _: &str) -> io::Result<Vec<String>> {
        Err(io::ErrorKind::PermissionDenied.into())
    }

    fn read(&self, path: &str, range: Option<ByteRange>) -> io::Result<Bytes> {
        match self.exchange(FileRequest::Read(path.into(), range))? {
            FileReply::Content(content) => Ok(content),
            FileReply::NotFound => Err(io::Error::new(io::ErrorKind::NotFound, format!("{path} is missing"))),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        match self.exchange(FileRequest::Write(path.into(), content))? {
            FileReply::Written => Ok(()),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::PermissionDenied.into())
    }
}

fn cancelled() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the job was cancelled")
}

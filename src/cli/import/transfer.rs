//! One volume's transfer to a node: start, passes, finish and install.
//!
//! Dropping a transfer ends the sender, and the node deletes the staged data. No step can follow a failed or cancelled one.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, timeout};

use crate::backup::access::ApiHosts;
use crate::client::Session;
use crate::failure::Failure;
use crate::terminal::escape;
use shoal_archive::{DirectoryProbe, ImportJob, ImportLink, ImportOrigin, JobOutcome, JobStream, JobVolume};
use shoal_archive::{NodeSurvey, VolumeHosts as _, VolumeJob, VolumeKey, request_job};
use shoal_kube::json::text;
use shoal_transfer::{IMPORT_VERSION, ImportMessage, ImportPass, ImportProgress, PassSummary};

const MAX_CATCH_UP_PASSES: usize = 5;
/// After a pass this short, another one would not shorten the last one noticeably.
const SHORT_PASS: Duration = Duration::from_millis(500);
/// For a job that measures directories.
const MEASURE_TIMEOUT: Duration = Duration::from_mins(30);

/// Where the data comes from.
pub(crate) enum TransferSource {
    /// The stdout and stdin of `BINARY` [`shoal_transfer::SENDER_COMMAND`] `DIRECTORY`, without a terminal.
    Sender(Box<dyn JobStream>),
    /// An absolute path on the target node.
    Directory(String),
}

/// Where the data goes.
pub(crate) struct TransferTarget<'a> {
    pub node: &'a str,
    /// The local PersistentVolume as it will be written. It need not exist yet.
    pub volume: &'a Value,
    /// Whether existing data goes to the trash. Otherwise it fails the transfer, unless it is an unchanged import.
    pub overwrite: bool,
}

/// An open transfer. It keeps its connections alive between steps.
pub(crate) struct VolumeTransfer {
    node: ImportLink,
    sender: Option<ImportLink>,
    /// The response to an interrupted step must not be taken for that of the next.
    is_interrupted: bool,
}

/// Measures a directory on a node, and changes nothing. `None` if it does not exist.
pub(crate) async fn probe(session: &Session, node: &str, path: &str) -> Result<Option<DirectoryProbe>, Failure> {
    match request(session, node, &VolumeJob::ProbeDirectory(path.to_owned())).await? {
        JobOutcome::Probed(found) => Ok(found),
        _ => Err(unexpected()),
    }
}

/// The node's spare space, and which of these PersistentVolumes have data there. It changes nothing.
pub(crate) async fn survey(session: &Session, node: &str, volumes: &[&Value]) -> Result<NodeSurvey, Failure> {
    match request(session, node, &VolumeJob::Survey(volumes.iter().copied().map(job_volume).collect())).await? {
        JobOutcome::Surveyed(found) => Ok(found),
        _ => Err(unexpected()),
    }
}

/// Whether the node's trash can take the present data of all these PersistentVolumes. It changes nothing.
pub(crate) async fn fits_trash(session: &Session, node: &str, volumes: &[&Value]) -> Result<bool, Failure> {
    match request(session, node, &VolumeJob::CheckTrash(volumes.iter().copied().map(job_volume).collect())).await? {
        JobOutcome::FitsTrash(fits) => Ok(fits),
        _ => Err(unexpected()),
    }
}

/// Whether the node's data of this PersistentVolume is as an earlier import left it. It changes nothing.
pub(crate) async fn is_unchanged_import(session: &Session, node: &str, volume: &Value) -> Result<bool, Failure> {
    match request(session, node, &VolumeJob::CheckImported(job_volume(volume))).await? {
        JobOutcome::IsUnchangedImport(is_unchanged) => Ok(is_unchanged),
        _ => Err(unexpected()),
    }
}

impl VolumeTransfer {
    /// Measures the source. The node checks its space and its existing data, and stages an empty directory.
    pub(crate) async fn start(
        session: &Session,
        target: TransferTarget<'_>,
        source: TransferSource,
    ) -> Result<Self, Failure> {
        let (sender, origin) = match source {
            TransferSource::Directory(path) => (None, ImportOrigin::Directory(path)),
            TransferSource::Sender(stream) => {
                let mut sender = ImportLink::new(stream);
                let hello = sender.response().await.and_then(|packet| packet.message()).map_err(from_source)?;
                let Some(ImportMessage::Hello { version: IMPORT_VERSION, used_bytes }) = hello else {
                    return Err(Failure::new("the copy pod runs another release of Shoal than this command"));
                };
                (Some(sender), ImportOrigin::Sender { used_bytes })
            }
        };
        let claim = ["/spec/claimRef/namespace", "/spec/claimRef/name"].map(|field| text(target.volume, field));
        let claim = if claim.contains(&"") { String::new() } else { claim.join("/") };
        let job = ImportJob { volume: job_volume(target.volume), claim, overwrite: target.overwrite, origin };
        let stream = ApiHosts::new(session).connect(target.node).await.map_err(Failure::new)?;
        let node = ImportLink::request(stream, job).await.map_err(from_node)?;
        let mut transfer = Self { node, sender, is_interrupted: false };
        match transfer.node_response().await? {
            ImportMessage::Ready => Ok(transfer),
            _ => Err(unexpected()),
        }
    }

    /// Its `bytes()` are the data that the node has written so far.
    pub(crate) fn progress(&self) -> Arc<ImportProgress> {
        self.node.peer_progress()
    }

    /// Copies once while the pods run, without a flush or a verification.
    pub(crate) async fn pass(&mut self) -> Result<PassSummary, Failure> {
        self.run(ImportPass::Copy).await
    }

    /// Copies the changes, flushes and verifies until the passes stop getting shorter. Call it just before the pods stop.
    pub(crate) async fn catch_up(&mut self) -> Result<PassSummary, Failure> {
        let mut previous = Duration::MAX;
        let mut summary = PassSummary::default();
        for _ in 0..MAX_CATCH_UP_PASSES {
            let began = Instant::now();
            summary = self.run(ImportPass::Verify).await?;
            let took = began.elapsed();
            if took < SHORT_PASS || took > previous / 4 * 3 {
                break;
            }
            previous = took;
        }
        Ok(summary)
    }

    /// The last pass, after the pods have stopped. The staged data is then durable and equal to the source.
    pub(crate) async fn finish(&mut self) -> Result<PassSummary, Failure> {
        self.run(ImportPass::Last).await
    }

    /// Makes the finished copy the volume, without the source. Returns the trash entry of the replaced data.
    pub(crate) async fn install(mut self) -> Result<Option<i64>, Failure> {
        self.begin_step()?;
        self.node.send_message(&ImportMessage::Install).await.map_err(from_node)?;
        match self.node_response().await? {
            ImportMessage::Installed { trash_entry } => Ok(trash_entry),
            _ => Err(unexpected()),
        }
    }

    async fn run(&mut self, pass: ImportPass) -> Result<PassSummary, Failure> {
        self.begin_step()?;
        let request = match &mut self.sender {
            Some(sender) => relay(sender, &mut self.node, pass).await?,
            None => ImportMessage::Start(pass),
        };
        self.node.send_message(&request).await.map_err(from_node)?;
        let ImportMessage::Applied(summary) = self.node_response().await? else { return Err(unexpected()) };
        self.is_interrupted = false;
        Ok(summary)
    }

    fn begin_step(&mut self) -> Result<(), Failure> {
        if std::mem::replace(&mut self.is_interrupted, true) {
            return Err(Failure::new("an earlier step of the copy did not complete"));
        }
        Ok(())
    }

    async fn node_response(&mut self) -> Result<ImportMessage, Failure> {
        self.node.response().await.and_then(|packet| packet.message()).map_err(from_node)?.ok_or_else(unexpected)
    }
}

/// Forwards the frames of one pass, and returns the message that ends it. Nothing else of the sender reaches the node.
async fn relay(sender: &mut ImportLink, node: &mut ImportLink, pass: ImportPass) -> Result<ImportMessage, Failure> {
    sender.send_message(&ImportMessage::Start(pass)).await.map_err(from_source)?;
    loop {
        let packet = tokio::select! {
            biased;
            early = node.receive() => return Err(early.map_or_else(from_node, |_| unexpected())),
            packet = sender.response() => packet.map_err(from_source)?,
        };
        match packet.message().map_err(from_source)? {
            None => node.send(packet).await.map_err(from_node)?,
            Some(ImportMessage::Sent(sent)) if sent.pass == pass => return Ok(ImportMessage::Sent(sent)),
            Some(_) => return Err(unexpected()),
        }
    }
}

async fn request(session: &Session, node: &str, job: &VolumeJob) -> Result<JobOutcome, Failure> {
    let mut stream = ApiHosts::new(session).connect(node).await.map_err(Failure::new)?;
    let outcome = timeout(MEASURE_TIMEOUT, request_job(&mut *stream, job)).await;
    let outcome = outcome.map_err(|_| Failure::new("the node did not finish measuring the data in time"))?;
    outcome.map_err(|error| Failure::new(escape(&error)))
}

fn job_volume(volume: &Value) -> JobVolume {
    let name = text(volume, "/metadata/name").to_owned();
    JobVolume { name, object: volume.to_string().into(), key: VolumeKey::default() }
}

fn from_source(error: io::Error) -> Failure {
    Failure::new(format!("the source's copy pod: {}", escape(&error)))
}

fn from_node(error: io::Error) -> Failure {
    Failure::new(format!("the target node: {}", escape(&error)))
}

fn unexpected() -> Failure {
    Failure::new("the copy received an unexpected message")
}

//! The connection that carries the packets of a volume import.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::job::{ImportJob, JobStream, VolumeJob, send};
use shoal_transfer::{HEARTBEAT_INTERVAL, ImportMessage, ImportPacket, ImportProgress, SILENCE_TIMEOUT};
use shoal_world::task::spawn_bounded;

/// For a peer that sends heartbeats but makes no progress. One flush of a slow disk can take minutes.
const STALL_TIMEOUT: Duration = Duration::from_mins(15);
/// In each direction.
const QUEUED_PACKETS: usize = 4;
/// Maximum length of a peer's error message, in characters.
const MAX_MESSAGE: usize = 1000;

/// One end of a connection. A task exchanges heartbeats and queued packets until the link is dropped.
pub struct ImportLink {
    outgoing: mpsc::Sender<ImportPacket>,
    incoming: mpsc::Receiver<io::Result<ImportPacket>>,
    own: Arc<ImportProgress>,
    peer: Arc<ImportProgress>,
    task: JoinHandle<()>,
}

impl ImportLink {
    pub fn new(stream: Box<dyn JobStream>) -> Self {
        let (outgoing, queued) = mpsc::channel(QUEUED_PACKETS);
        let (received, incoming) = mpsc::channel(QUEUED_PACKETS);
        let (own, peer) = (Arc::new(ImportProgress::default()), Arc::new(ImportProgress::default()));
        let shared = (own.clone(), peer.clone());
        let task = spawn_bounded(async move {
            let (own, peer) = shared;
            let (reader, writer) = tokio::io::split(stream);
            // After a failed write, the peer's reason may still be unread.
            let writing = async {
                let _ = write_packets(writer, queued, &own).await;
                std::future::pending::<io::Result<()>>().await
            };
            let ended = tokio::select! {
                biased;
                ended = writing => ended,
                ended = read_packets(reader, &received, &peer) => ended,
            };
            own.cancel();
            if let Err(error) = ended {
                let _ = received.send(Err(error)).await;
            }
        });
        Self { outgoing, incoming, own, peer, task }
    }

    /// Starts `job` on a node.
    pub async fn request(mut stream: Box<dyn JobStream>, job: ImportJob) -> io::Result<Self> {
        timeout(SILENCE_TIMEOUT, send(&mut *stream, &VolumeJob::Import(job))).await??;
        Ok(Self::new(stream))
    }

    /// What the heartbeats of this end report. It is cancelled when the connection ends.
    pub fn own_progress(&self) -> Arc<ImportProgress> {
        self.own.clone()
    }

    pub fn peer_progress(&self) -> Arc<ImportProgress> {
        self.peer.clone()
    }

    pub async fn send(&mut self, packet: ImportPacket) -> io::Result<()> {
        if timeout(STALL_TIMEOUT, self.outgoing.send(packet)).await.map_err(|_| stalled())?.is_ok() {
            return Ok(());
        }
        Err(self.drain().await)
    }

    pub async fn send_message(&mut self, message: &ImportMessage) -> io::Result<()> {
        self.send(ImportPacket::of(message)?).await
    }

    /// Waits for as long as the peer sends heartbeats. A failure that the peer reports is an error. Cancel safe.
    pub async fn receive(&mut self) -> io::Result<ImportPacket> {
        self.incoming.recv().await.unwrap_or_else(|| Err(closed()))
    }

    /// The same, but only for as long as the peer makes progress.
    pub async fn response(&mut self) -> io::Result<ImportPacket> {
        loop {
            let before = self.peer.heartbeat();
            if let Ok(received) = timeout(STALL_TIMEOUT, self.receive()).await {
                return received;
            }
            if self.peer.heartbeat() == before {
                return Err(stalled());
            }
        }
    }

    /// Dropping a stream of the mesh may discard unsent data, so this waits until the peer closes first.
    pub async fn close_with(mut self, last: &ImportMessage) {
        if self.send_message(last).await.is_ok() {
            self.drain().await;
        }
    }

    /// Discards packets, and returns why the connection ended.
    async fn drain(&mut self) -> io::Error {
        let ended = async {
            loop {
                if let Err(error) = self.receive().await {
                    return error;
                }
            }
        };
        timeout(SILENCE_TIMEOUT, ended).await.unwrap_or_else(|_| closed())
    }
}

impl Drop for ImportLink {
    fn drop(&mut self) {
        self.own.cancel();
        self.task.abort();
    }
}

async fn write_packets(
    mut writer: WriteHalf<Box<dyn JobStream>>,
    mut queued: mpsc::Receiver<ImportPacket>,
    own: &ImportProgress,
) -> io::Result<()> {
    loop {
        let packet = match timeout(HEARTBEAT_INTERVAL, queued.recv()).await {
            Ok(packet) => packet.ok_or_else(closed)?,
            Err(_) => ImportPacket::of(&own.heartbeat())?,
        };
        writer.write_all(packet.as_bytes()).await?;
        writer.flush().await?;
    }
}

async fn read_packets(
    mut reader: ReadHalf<Box<dyn JobStream>>,
    received: &mpsc::Sender<io::Result<ImportPacket>>,
    peer: &ImportProgress,
) -> io::Result<()> {
    loop {
        let mut header = [0; ImportPacket::HEADER_BYTES];
        fill(&mut reader, &mut header).await?;
        let mut packet = ImportPacket::with_header(header)?;
        fill(&mut reader, packet.body_mut()).await?;
        match packet.message()? {
            Some(ImportMessage::Heartbeat { steps, bytes }) => peer.set(steps, bytes),
            Some(ImportMessage::Failed(reason)) => {
                return Err(io::Error::other(reason.chars().take(MAX_MESSAGE).collect::<String>()));
            }
            _ => received.send(Ok(packet)).await.map_err(|_| closed())?,
        }
    }
}

async fn fill(reader: &mut ReadHalf<Box<dyn JobStream>>, buffer: &mut [u8]) -> io::Result<()> {
    match timeout(SILENCE_TIMEOUT, reader.read_exact(buffer)).await {
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Err(closed()),
        Ok(read) => read.map(drop),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the connection timed out")),
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed")
}

fn stalled() -> io::Error {
    let message = format!("the copy made no progress for {} minutes", STALL_TIMEOUT.as_secs() / 60);
    io::Error::new(io::ErrorKind::TimedOut, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (ImportLink, ImportLink) {
        let (near, far) = tokio::io::duplex(1024);
        (ImportLink::new(Box::new(near)), ImportLink::new(Box::new(far)))
    }

    #[tokio::test(start_paused = true)]
    async fn import_link_survives_idle_time_and_reports_a_stall() {
        let (mut near, mut far) = pair();
        assert_eq!(near.response().await.unwrap_err().to_string(), "the copy made no progress for 15 minutes");
        near.send_message(&ImportMessage::Install).await.unwrap();
        assert_eq!(far.receive().await.unwrap().message().unwrap(), Some(ImportMessage::Install));
    }

    #[tokio::test(start_paused = true)]
    async fn import_link_cancels_the_work_of_a_silent_peer() {
        let (near, _far) = tokio::io::duplex(1024);
        let mut near = ImportLink::new(Box::new(near));
        assert_eq!(near.receive().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(near.own_progress().step());
    }

    #[tokio::test(start_paused = true)]
    async fn import_link_reports_the_failure_of_its_peer_to_a_writer() {
        let (mut near, far) = pair();
        far.close_with(&ImportMessage::Failed("disk full".into())).await;
        assert_eq!(near.send_message(&ImportMessage::Install).await.unwrap_err().to_string(), "disk full");
    }
}

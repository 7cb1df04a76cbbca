//! SPDY/3.1 as Kubernetes' clients speak it: streams that the client opens over one connection.
//!
//! There is neither push nor flow control: a stream whose data nobody reads holds up the others, until it is given up.

mod output;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, ReadHalf};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use self::frame::FrameHead;
use self::headers::{HeaderDecoder, Headers};
pub use self::output::Output;
use self::output::{Outgoing, write};
use shoal_spdy::{frame, headers};

/// Streams of one connection at a time; more are refused.
const MAX_STREAMS: usize = 256;
/// Bound on a control frame.
const MAX_CONTROL_BYTES: usize = 16 << 10;
/// Data that is read at a time.
const CHUNK_BYTES: usize = 16 << 10;
/// Data of one stream that may wait for its reader.
const WAITING_BYTES: usize = 64 << 10;
/// Frames that may wait to be sent.
const MAX_WAITING: usize = 16;
/// How long a stream's reader may hold up the others.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long a client may take to close after the end.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Status codes of `RST_STREAM`.
const PROTOCOL_ERROR: u32 = 1;
const REFUSED_STREAM: u32 = 3;
const CANCEL: u32 = 5;

/// A stream that the client has opened.
pub struct Stream {
    /// Its number: odd, growing.
    pub id: u32,
    /// What it is for.
    pub headers: Headers,
    /// What the client sends.
    pub input: DuplexStream,
    /// What it gets.
    pub output: Output,
}

/// Serves a connection: `work` gets the client's streams. Ends with the client, or some time after `work`.
///
/// # Errors
/// Where the client breaks the protocol, or the connection.
pub async fn serve<T, F>(connection: T, work: impl FnOnce(mpsc::Receiver<Stream>) -> F) -> io::Result<()>
where
    T: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = ()>,
{
    let (read, send) = tokio::io::split(connection);
    let (frames, waiting) = mpsc::channel(MAX_WAITING);
    let (opened, streams) = mpsc::channel(MAX_STREAMS);
    let reader = Reader {
        read,
        headers: HeaderDecoder::new(),
        streams: HashMap::new(),
        newest: 0,
        room: Arc::new(Semaphore::new(MAX_STREAMS)),
        frames,
        opened,
    };
    let working = async {
        work(streams).await;
        tokio::time::sleep(CLOSE_TIMEOUT).await;
    };
    tokio::select! {
        read = reader.run() => read,
        written = write(send, waiting) => written,
        () = working => Ok(()),
    }
}

/// Reads whatever a client sends, to its end: for fuzzing.
pub fn read_to_end(bytes: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let Ok(runtime) = runtime else { return };
    runtime.block_on(async {
        let (mut client, own) = tokio::io::duplex(WAITING_BYTES);
        let streams = |mut streams: mpsc::Receiver<Stream>| async move { while streams.recv().await.is_some() {} };
        let sent = async {
            let _ = client.write_all(bytes).await;
            let _ = client.shutdown().await;
            let _ = tokio::io::copy(&mut client, &mut tokio::io::sink()).await;
        };
        // What breaks the protocol ends the connection, and nothing else.
        let _ = tokio::join!(serve(own, streams), sent);
    });
}

struct Reader<T> {
    read: ReadHalf<T>,
    headers: HeaderDecoder,
    /// Where the data of each goes, and what tells that its other half is over.
    streams: HashMap<u32, (Option<DuplexStream>, CancellationToken)>,
    newest: u32,
    room: Arc<Semaphore>,
    frames: mpsc::Sender<Outgoing>,
    opened: mpsc::Sender<Stream>,
}

impl<T: AsyncRead + Unpin> Reader<T> {
    async fn run(mut self) -> io::Result<()> {
        loop {
            let mut head = [0; 8];
            match self.read.read_exact(&mut head).await {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                other => other?,
            };
            match frame::head(head)? {
                FrameHead::Data { stream, fin, length } => self.data(stream, fin, length).await?,
                FrameHead::Control { length, .. } if length > MAX_CONTROL_BYTES => {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "a control frame exceeds the size limit"));
                }
                FrameHead::Control { kind: frame::GOAWAY, .. } => return Ok(()),
                FrameHead::Control { kind, flags, length } => {
                    let mut payload = vec![0; length];
                    self.read.read_exact(&mut payload).await?;
                    self.control(kind, flags, &payload).await?;
                }
            }
        }
    }

    /// Passes data on piece by piece, whatever the length of its frame.
    async fn data(&mut self, stream: u32, fin: bool, mut length: usize) -> io::Result<()> {
        let mut buffer = vec![0; length.min(CHUNK_BYTES)];
        while length > 0 {
            let chunk = buffer.get_mut(..length.min(CHUNK_BYTES)).unwrap_or_default();
            self.read.read_exact(chunk).await?;
            length -= chunk.len();
            let Some((input, _)) = self.streams.get_mut(&stream) else { continue };
            let Some(pipe) = input else { continue };
            match tokio::time::timeout(PATIENCE, pipe.write_all(chunk)).await {
                Ok(Ok(())) => {}
                // Nobody reads it any more: a process that has closed its input still has an output.
                Ok(Err(_)) => *input = None,
                Err(_) => self.give_up(stream, CANCEL).await,
            }
        }
        if fin && let Some((input, _)) = self.streams.get_mut(&stream) {
            *input = None;
        }
        Ok(())
    }

    async fn control(&mut self, kind: u16, flags: u8, payload: &[u8]) -> io::Result<()> {
        let malformed = || io::Error::new(io::ErrorKind::InvalidData, "a frame is too short");
        let id = frame::number(payload, 0).ok_or_else(malformed);
        match kind {
            frame::SYN_STREAM => {
                let headers = self.headers.read(payload.get(10..).ok_or_else(malformed)?)?;
                self.open(id?, headers, flags & frame::FIN != 0).await;
            }
            // Every block must be read, so that those after it can be.
            frame::SYN_REPLY | frame::HEADERS => {
                self.headers.read(payload.get(4..).ok_or_else(malformed)?)?;
            }
            frame::RST_STREAM => {
                if let Some((_, gone)) = self.streams.remove(&id?) {
                    gone.cancel();
                }
            }
            // Those with even numbers answer pings of this side, which sends none.
            frame::PING if id.as_ref().is_ok_and(|id| id % 2 == 1) => self.send(Outgoing::Ping(id?)).await,
            _ => {}
        }
        Ok(())
    }

    async fn open(&mut self, id: u32, headers: Headers, fin: bool) {
        if id.is_multiple_of(2) || id <= self.newest {
            return self.give_up(id, PROTOCOL_ERROR).await;
        }
        self.newest = id;
        self.streams.retain(|_, (input, gone)| input.is_some() || !gone.is_cancelled());
        let Ok(permit) = Arc::clone(&self.room).try_acquire_owned() else {
            return self.give_up(id, REFUSED_STREAM).await;
        };
        let (pipe, input) = tokio::io::duplex(WAITING_BYTES);
        let gone = CancellationToken::new();
        let output = Output::new(id, self.frames.clone(), gone.clone(), permit);
        self.streams.insert(id, ((!fin).then_some(pipe), gone));
        self.send(Outgoing::Accept(id)).await;
        // Nobody wants more streams: the client will close.
        let _ = self.opened.send(Stream { id, headers, input, output }).await;
    }

    async fn give_up(&mut self, stream: u32, why: u32) {
        if let Some((_, gone)) = self.streams.remove(&stream) {
            gone.cancel();
        }
        self.send(Outgoing::Reset(stream, why)).await;
    }

    async fn send(&mut self, frame: Outgoing) {
        // Without a writer the connection ends.
        let _ = self.frames.send(frame).await;
    }
}

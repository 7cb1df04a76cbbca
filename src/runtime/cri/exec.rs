//! Exec and attach through the streaming server of a CRI runtime.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::sync::{Mutex as AsyncMutex, mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::client::{CriClient, io_failure};
use super::messages::containers::{AttachRequest, ExecRequest};
use super::messages::runtime::TextResponse;
use super::process::{ExecWatch, HostProcess};
use super::spdy::{self, RemoteStream, SpdyReceiver, SpdySender, StreamData};
use crate::{Error, ExecSession, ExecSpec};
use shoal_model::Backoff;
use shoal_world::task::spawn_bounded;

/// The time for the streaming server to accept the streams (its own `StreamCreationTimeout`).
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time a silent command counts as started, although its process was not found.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The pauses between searches for that process.
const SEARCH_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(40));
const BUFFER_BYTES: usize = 32 << 10;
/// The limit for the final status.
const MAX_STATUS_BYTES: usize = 64 << 10;
/// Terminal sizes that may wait.
const MAX_PENDING_SIZES: usize = 8;

pub struct StreamSessions {
    client: CriClient,
    /// Held while a command starts in a container, by the container's ID.
    starts: Mutex<BTreeMap<String, Weak<AsyncMutex<()>>>>,
}

/// The node's ends of a session's output.
struct SessionOutput {
    receiver: SpdyReceiver,
    /// Data that was received before the session began.
    first: Option<StreamData>,
    stdout: DuplexStream,
    stderr: Option<DuplexStream>,
}

impl StreamSessions {
    pub fn new(client: CriClient) -> Self {
        Self { client, starts: Mutex::default() }
    }

    /// Returns once the command runs or has failed to start, as far as the host can see that.
    pub async fn exec(&self, runtime_id: &str, pod_cgroup: &Path, spec: &ExecSpec) -> Result<ExecSession, Error> {
        let lock = self.start_lock(runtime_id);
        let _alone = lock.lock().await;
        let request = ExecRequest {
            container_id: runtime_id.to_owned(),
            cmd: spec.command.clone(),
            tty: spec.tty,
            stdin: spec.stdin,
            stdout: true,
            stderr: !spec.tty,
        };
        let url: TextResponse = self.client.query("RuntimeService/Exec", &request).await?;
        let watch = ExecWatch::begin(pod_cgroup, runtime_id);
        let (sender, mut receiver) = connect(&url.text, spec).await?;
        let Some(watch) = watch else { return Ok(session(spec, sender, receiver, None, None)) };
        let has_data = tokio::select! {
            () = receiver.readable() => true,
            _ = timeout(START_TIMEOUT, until_found(&watch)) => false,
        };
        let first = if has_data { Some(receiver.receive().await.map_err(|error| broken(&error))?) } else { None };
        if let Some(status) = first.as_ref().filter(|data| data.stream_id == RemoteStream::Error as u32)
            && let Err(cause) = exit_code(&status.bytes)
        {
            return Err(Error::Start(cause));
        }
        Ok(session(spec, sender, receiver, first, watch.find()))
    }

    pub async fn attach(&self, runtime_id: &str, spec: &ExecSpec) -> Result<ExecSession, Error> {
        let request = AttachRequest {
            container_id: runtime_id.to_owned(),
            stdin: spec.stdin,
            tty: spec.tty,
            stdout: true,
            stderr: !spec.tty,
        };
        let url: TextResponse = self.client.query("RuntimeService/Attach", &request).await?;
        let (sender, receiver) = connect(&url.text, spec).await?;
        Ok(session(spec, sender, receiver, None, None))
    }

    fn start_lock(&self, runtime_id: &str) -> Arc<AsyncMutex<()>> {
        let mut starts = self.starts.lock();
        starts.retain(|_, lock| lock.strong_count() > 0);
        let lock = starts.get(runtime_id).and_then(Weak::upgrade).unwrap_or_default();
        starts.insert(runtime_id.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

impl SessionOutput {
    /// Returns the exit code; `None` if it is unknown.
    async fn copy(mut self) -> Option<i32> {
        let mut status = Vec::new();
        loop {
            let data = match self.first.take() {
                Some(data) => data,
                None => match self.receiver.receive().await {
                    Ok(data) => data,
                    Err(_) => break,
                },
            };
            if data.stream_id == RemoteStream::Error as u32 {
                status.extend(data.bytes);
                if data.is_last || status.len() > MAX_STATUS_BYTES {
                    break;
                }
            } else {
                self.write(data.stream_id == RemoteStream::Stderr as u32, &data.bytes).await;
            }
        }
        match exit_code(&status) {
            Ok(code) => Some(code),
            Err(cause) => {
                self.write(true, format!("{cause}\n").as_bytes()).await;
                None
            }
        }
    }

    async fn write(&mut self, is_error: bool, bytes: &[u8]) {
        let output = self.stderr.as_mut().filter(|_| is_error).unwrap_or(&mut self.stdout);
        // The caller may have dropped one output and still read the other.
        let _ = output.write_all(bytes).await;
    }
}

async fn connect(url: &str, spec: &ExecSpec) -> Result<(SpdySender, SpdyReceiver), Error> {
    let streams = [
        (RemoteStream::Error, true),
        (RemoteStream::Stdin, spec.stdin),
        (RemoteStream::Stdout, true),
        (RemoteStream::Stderr, !spec.tty),
        (RemoteStream::Resize, spec.tty),
    ];
    let streams: Vec<_> = streams.into_iter().filter_map(|(stream, is_used)| is_used.then_some(stream)).collect();
    let connected = timeout(CONNECT_TIMEOUT, spdy::connect(url, &streams)).await;
    connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|error| broken(&error))
}

async fn until_found(watch: &ExecWatch) {
    let mut pause = SEARCH_BACKOFF.first;
    while watch.find().is_none() {
        sleep(pause).await;
        pause = SEARCH_BACKOFF.after(pause);
    }
}

/// A runtime lets a command run on after its client has left, so the session kills `process` then.
fn session(
    spec: &ExecSpec,
    sender: SpdySender,
    receiver: SpdyReceiver,
    first: Option<StreamData>,
    process: Option<HostProcess>,
) -> ExecSession {
    let pipe = || tokio::io::duplex(BUFFER_BYTES);
    let (stdin, own_stdin) = spec.stdin.then(pipe).unzip();
    let (stdout, own_stdout) = pipe();
    let (stderr, own_stderr) = (!spec.tty).then(pipe).unzip();
    let (resize, sizes) = mpsc::channel(MAX_PENDING_SIZES);
    let (mut report, exit) = oneshot::channel();
    let output = SessionOutput { receiver, first, stdout: own_stdout, stderr: own_stderr };
    spawn_bounded(async move {
        let code = tokio::select! {
            code = output.copy() => code,
            never = send_input(sender, own_stdin, sizes) => match never {},
            () = report.closed() => {
                if let Some(Err(error)) = process.map(|process| process.signal(nix::libc::SIGKILL)) {
                    tracing::warn!(%error, "failed to kill an abandoned exec process");
                }
                None
            }
        };
        if let Some(code) = code {
            let _ = report.send(code);
        }
    });
    ExecSession {
        stdin: stdin.map(|stdin| Box::new(stdin) as Box<dyn AsyncWrite + Send + Unpin>),
        stdout: Box::new(stdout),
        stderr: stderr.map(|stderr| Box::new(stderr) as Box<dyn AsyncRead + Send + Unpin>),
        resize: spec.tty.then_some(resize),
        exit,
    }
}

/// It keeps the connection open after the input has ended: the server would take a half-closed one for a lost client.
async fn send_input(
    mut sender: SpdySender,
    mut stdin: Option<DuplexStream>,
    mut sizes: mpsc::Receiver<(u16, u16)>,
) -> Infallible {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let sent = tokio::select! {
            Some(count) = read_input(stdin.as_mut(), &mut buffer) => {
                if count == 0 {
                    stdin = None;
                    sender.close(RemoteStream::Stdin).await
                } else {
                    sender.send(RemoteStream::Stdin, buffer.get(..count).unwrap_or_default()).await
                }
            }
            Some((columns, rows)) = sizes.recv() => {
                let size = json!({ "Width": columns, "Height": rows }).to_string();
                sender.send(RemoteStream::Resize, size.as_bytes()).await
            }
            else => break,
        };
        if sent.is_err() {
            break;
        }
    }
    std::future::pending().await
}

/// `None` if there is no input; 0 at its end.
async fn read_input(stdin: Option<&mut DuplexStream>, buffer: &mut [u8]) -> Option<usize> {
    Some(stdin?.read(buffer).await.unwrap_or(0))
}

/// Reads the `Status` object that ends a session. The error is the cause if the command has no exit code.
fn exit_code(status: &[u8]) -> Result<i32, String> {
    let status: Value =
        serde_json::from_slice(status).map_err(|_| "the CRI runtime closed the connection".to_owned())?;
    let text = |pointer: &str| status.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    if text("/status") == "Success" {
        return Ok(0);
    }
    let code = text("/details/causes/0/message").parse().ok().filter(|_| text("/reason") == "NonZeroExitCode");
    code.ok_or_else(|| text("/message").to_owned())
}

fn broken(error: &io::Error) -> Error {
    io_failure("connect to the streaming server of the CRI runtime", error)
}

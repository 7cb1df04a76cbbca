//! A session over WebSocket: each message begins with its channel.

use std::time::Duration;

use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;

use super::session::{READ_BYTES, Wants, ended, size, written};
use crate::handlers::streaming::websocket::{Coding, Handshake, Socket, Subprotocol, close, message, receive};
use shoal_kube::status::Status;
use shoal_world::exec::ExecSession;

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;

/// Messages to the client that may wait.
const MAX_WAITING: usize = 16;
/// How long nothing is sent: client-go drops what comes before it has made its channels. Starting a process takes as long.
const SETTLE: Duration = Duration::from_millis(20);
/// How long a client may take to close after the end.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a session and serves it, or says why there is none.
pub(super) async fn serve(
    handshake: Handshake,
    session: impl Future<Output = Result<ExecSession, Status>>,
    wants: Wants,
) {
    let protocol = handshake.protocol;
    let Some(socket) = handshake.open().await else { return };
    match tokio::join!(session, tokio::time::sleep(SETTLE)).0 {
        Ok(session) => run(socket, protocol, session, wants).await,
        Err(status) => refuse(socket, protocol, &status).await,
    }
}

/// Says why no process was started, and closes.
async fn refuse(mut socket: Socket, protocol: Subprotocol, status: &Status) {
    let why = written(&status.to_value(), protocol.name);
    let _ = socket.send(message(protocol.coding, ERROR, &why)).await;
    let (sink, source) = socket.split();
    close(sink).await;
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, take(source, protocol.coding, None, None)).await;
}

/// Carries bytes both ways until the process has ended, or the client has gone.
async fn run(socket: Socket, protocol: Subprotocol, session: ExecSession, wants: Wants) {
    let Subprotocol { name, coding } = protocol;
    let (sink, source) = socket.split();
    let (out, waiting) = mpsc::channel(MAX_WAITING);
    let ExecSession { stdin, stdout, stderr, resize, exit } = session;
    let output = async move {
        // Tells the client that the streams are there, before there is anything in them.
        let _ = out.send(message(coding, STDOUT, &[])).await;
        tokio::join!(
            pump(STDOUT, Some(stdout), wants.stdout, coding, &out),
            pump(STDERR, stderr, wants.stderr, coding, &out)
        );
        let end = written(&ended(exit.await.ok()), name);
        let _ = out.send(message(coding, ERROR, &end)).await;
    };
    let (gone, closing) = tokio::sync::oneshot::channel::<()>();
    let input = async move {
        take(source, coding, stdin, resize).await;
        drop(gone);
    };
    let deliver = async move {
        tokio::join!(output, write(waiting, sink));
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, closing).await;
    };
    tokio::select! {
        () = input => {}
        () = deliver => {}
    }
}

async fn pump(
    channel: u8,
    stream: Option<Box<dyn AsyncRead + Send + Unpin>>,
    wanted: bool,
    coding: Coding,
    out: &mpsc::Sender<Message>,
) {
    let Some(mut stream) = stream else { return };
    let mut buffer = vec![0; READ_BYTES];
    while let Ok(read) = stream.read(&mut buffer).await {
        let Some(data) = buffer.get(..read).filter(|data| !data.is_empty()) else { return };
        if wanted && out.send(message(coding, channel, data)).await.is_err() {
            return;
        }
    }
}

async fn write(mut waiting: mpsc::Receiver<Message>, mut sink: SplitSink<Socket, Message>) {
    while let Some(message) = waiting.recv().await {
        if sink.send(message).await.is_err() {
            return;
        }
    }
    close(sink).await;
}

/// Takes the client's messages until it closes.
async fn take(
    mut source: SplitStream<Socket>,
    coding: Coding,
    mut stdin: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    resize: Option<mpsc::Sender<(u16, u16)>>,
) {
    while let Some((channel, data)) = receive(&mut source, coding).await {
        match channel {
            STDIN => feed(&mut stdin, &data).await,
            RESIZE => {
                if let (Some(resize), Some(size)) = (&resize, size(&data)) {
                    let _ = resize.send(size).await;
                }
            }
            CLOSE if data.as_ref() == [STDIN] => stdin = None,
            _ => {}
        }
    }
}

async fn feed(stdin: &mut Option<Box<dyn AsyncWrite + Send + Unpin>>, data: &[u8]) {
    let Some(writer) = stdin else { return };
    let written = async {
        writer.write_all(data).await?;
        writer.flush().await
    };
    if written.await.is_err() {
        *stdin = None;
    }
}

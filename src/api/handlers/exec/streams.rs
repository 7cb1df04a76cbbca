//! A session over SPDY: the client opens a stream for each of what it wants, named by its `streamtype`.

use std::time::Duration;

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;

use super::session::{READ_BYTES, SIZE_BYTES, Wants, ended, size, written};
use crate::handlers::streaming::spdy::{self, Output, Stream};
use shoal_kube::status::Status;
use shoal_world::exec::ExecSession;

/// How long a client may take to open its streams.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

type Reader = Box<dyn AsyncRead + Send + Unpin>;

/// The client's streams.
#[derive(Default)]
struct Streams {
    error: Option<Stream>,
    stdin: Option<Stream>,
    stdout: Option<Stream>,
    stderr: Option<Stream>,
    resize: Option<Stream>,
}

/// Starts a session and serves it, or says why there is none.
pub(super) async fn serve(
    upgrade: OnUpgrade,
    protocol: &'static str,
    session: impl Future<Output = Result<ExecSession, Status>>,
    wants: Wants,
) {
    let Ok(upgraded) = upgrade.await else { return };
    let served = spdy::serve(TokioIo::new(upgraded), |opened| async move {
        let Ok(streams) = tokio::time::timeout(OPEN_TIMEOUT, all(opened, wants)).await else { return };
        let Some(error) = streams.error else { return };
        let Stream { mut output, input, .. } = error;
        drop(input);
        let outputs = (streams.stdout.map(|stream| stream.output), streams.stderr.map(|stream| stream.output));
        let end = match session.await {
            Ok(session) => run(session, streams.stdin, streams.resize, outputs).await,
            Err(status) => status.to_value(),
        };
        let _ = output.write_all(&written(&end, protocol)).await;
        let _ = output.shutdown().await;
    });
    if let Err(error) = served.await {
        tracing::debug!(%error, "a client's SPDY connection failed");
    }
}

/// The streams that the client has announced.
async fn all(mut opened: mpsc::Receiver<Stream>, wants: Wants) -> Streams {
    let mut streams = Streams::default();
    let expected = [true, wants.stdin, wants.stdout, wants.stderr, wants.tty];
    for _ in expected.into_iter().filter(|wanted| *wanted) {
        let Some(stream) = opened.recv().await else { break };
        let place = match stream.headers.get("streamtype").map(String::as_str) {
            Some("error") => &mut streams.error,
            Some("stdin") => &mut streams.stdin,
            Some("stdout") => &mut streams.stdout,
            Some("stderr") => &mut streams.stderr,
            Some("resize") => &mut streams.resize,
            _ => continue,
        };
        *place = Some(stream);
    }
    streams
}

/// Carries bytes both ways until the process has ended; what ends the session.
async fn run(
    session: ExecSession,
    input: Option<Stream>,
    sizes: Option<Stream>,
    (out, err): (Option<Output>, Option<Output>),
) -> serde_json::Value {
    let ExecSession { stdin, stdout, stderr, resize, exit } = session;
    let feed = async {
        if let (Some(mut input), Some(mut stdin)) = (input, stdin) {
            let _ = tokio::io::copy(&mut input.input, &mut stdin).await;
        }
    };
    let resizes = async {
        if let (Some(sizes), Some(resize)) = (sizes, resize) {
            pass_on(sizes, &resize).await;
        }
    };
    let finish = async {
        tokio::join!(pump(Some(stdout), out), pump(stderr, err));
        ended(exit.await.ok())
    };
    tokio::select! {
        end = finish => end,
        _ = async { tokio::join!(feed, resizes, std::future::pending::<()>()) } => ended(None),
    }
}

/// Copies an output to its end, whether or not the client wants it: the process must not wait for nobody.
async fn pump(from: Option<Reader>, mut to: Option<Output>) {
    let mut buffer = vec![0; READ_BYTES];
    if let Some(mut from) = from {
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            if let Some(output) = &mut to
                && output.write_all(buffer.get(..count).unwrap_or_default()).await.is_err()
            {
                to = None;
            }
        }
    }
    if let Some(mut output) = to {
        let _ = output.shutdown().await;
    }
}

async fn pass_on(mut sizes: Stream, resize: &mpsc::Sender<(u16, u16)>) {
    let mut buffer = [0; SIZE_BYTES];
    while let Ok(count @ 1..) = sizes.input.read(&mut buffer).await {
        // A client sends each in a frame of its own, and only the last one counts.
        let newest = buffer.get(..count).unwrap_or_default().split(|byte| *byte == b'\n').filter_map(size).next_back();
        if let Some(size) = newest
            && resize.send(size).await.is_err()
        {
            return;
        }
    }
}

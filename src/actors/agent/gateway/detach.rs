//! The end of an attached client's input, where the container's own input stays open: it detaches the client.

use std::time::Duration;

use futures::StreamExt as _;
use tokio::io::AsyncRead;
use tokio::sync::oneshot;
use tokio_util::io::{ReaderStream, StreamReader};
use tokio_util::sync::CancellationToken;

use shoal_runtime::ExecSession;

/// Input that waits for the container.
const INPUT_BYTES: usize = 16 << 10;
/// How long output is passed on after the last input.
const LINGER: Duration = Duration::from_millis(500);

type Output = Box<dyn AsyncRead + Send + Unpin>;

/// Makes `session` end with success once its input has ended and is delivered.
pub fn at_end_of_input(mut session: ExecSession) -> ExecSession {
    let Some(mut input) = session.stdin.take() else { return session };
    let ((stdin, mut typed), (mut ended, exit)) = (tokio::io::duplex(INPUT_BYTES), oneshot::channel());
    let detached = CancellationToken::new();
    let until_detached = |output: Output| -> Output {
        Box::new(StreamReader::new(ReaderStream::new(output).take_until(detached.clone().cancelled_owned()).boxed()))
    };
    let (stdout, stderr) = (until_detached(session.stdout), session.stderr.map(until_detached));
    shoal_world::task::spawn_bounded(async move {
        let delivered = async {
            let _ = tokio::io::copy(&mut typed, &mut input).await;
            tokio::time::sleep(LINGER).await;
            detached.cancel();
        };
        let code = tokio::select! {
            biased;
            () = ended.closed() => None,
            code = session.exit => code.ok(),
            () = delivered => Some(0),
        };
        if let Some(code) = code {
            let _ = ended.send(code);
        }
    });
    ExecSession { stdin: Some(Box::new(stdin)), stdout, stderr, resize: session.resize, exit }
}

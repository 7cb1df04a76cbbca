//! Bytes between a client and the node that serves it. Nothing is kept while nothing comes: an idle watch costs two sockets.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_util::sync::CancellationToken;

/// Bytes that are taken at a time.
const CHUNK: usize = 64 << 10;
/// Once the node stops, a connection on which nothing has come for this long has no answer under way.
const QUIET: Duration = Duration::from_millis(250);

/// The other end of a quiet connection is asked whether it is there after so many seconds, and again as often and as soon
/// as this: a client may vanish without a word, and a node may be reached by others only.
const ASK_AFTER: u32 = 10;
const ASK_TIMES: u32 = 5;
const ASK_AGAIN: u32 = 1;

/// Carries both ways until both have ended, either has failed, or `until` is cancelled. Once `stop` is cancelled it ends
/// when nothing comes any more. After `closing`, it does not wait for an idle client to notice that `node` has closed.
pub async fn run(
    client: TcpStream,
    node: TcpStream,
    until: CancellationToken,
    closing: CancellationToken,
    stop: CancellationToken,
) {
    if let Err(error) = keep_alive(&client).and_then(|()| keep_alive(&node)) {
        tracing::debug!(%error, "failed to enable TCP keepalive on a proxied connection");
    }
    let ((from_client, to_client), (from_node, to_node)) = (client.into_split(), node.into_split());
    let carried = AtomicU64::new(0);
    let node_closed = CancellationToken::new();
    let responses = async { carry(from_node, to_client, &carried).await.map(|()| node_closed.cancel()) };
    let both = async { tokio::try_join!(carry(from_client, to_node, &carried), responses) };
    let abandoned = async {
        node_closed.cancelled().await;
        drained(&closing, &carried).await;
    };
    tokio::select! {
        ended = both => if let Err(error) = ended {
            tracing::debug!(%error, "a proxied connection closed early");
        },
        () = until.cancelled() => {}
        () = abandoned => {}
        () = drained(&stop, &carried) => {}
    }
}

async fn carry(from: OwnedReadHalf, mut to: OwnedWriteHalf, carried: &AtomicU64) -> io::Result<()> {
    loop {
        from.readable().await?;
        let mut bytes = BytesMut::with_capacity(CHUNK);
        match from.try_read_buf(&mut bytes) {
            Ok(0) => return to.shutdown().await,
            Ok(_) => {
                carried.fetch_add(1, Ordering::Relaxed);
                to.write_all(&bytes).await?;
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

/// Lets a connection fail whose other end is gone. One that only does not read stays.
fn keep_alive(stream: &TcpStream) -> nix::Result<()> {
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &ASK_AFTER)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &ASK_AGAIN)?;
    setsockopt(stream, sockopt::TcpKeepCount, &ASK_TIMES)
}

async fn drained(stop: &CancellationToken, carried: &AtomicU64) {
    stop.cancelled().await;
    loop {
        let before = carried.load(Ordering::Relaxed);
        tokio::time::sleep(QUIET).await;
        if carried.load(Ordering::Relaxed) == before {
            return;
        }
    }
}

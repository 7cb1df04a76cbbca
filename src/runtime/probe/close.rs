//! Closes the connections of probes with FIN. Closing a socket that has unread data sends RST, which servers log as an error.

use std::io::{self, Read as _};
use std::net::Shutdown;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

/// Maximum time that the server has to close its side.
const LINGER: Duration = Duration::from_secs(1);
/// Maximum number of bytes that are discarded meanwhile.
const MAX_DISCARDED_BYTES: u64 = 1 << 20;
/// The interval at which half-closed connections are first checked, all in one wake-up. Most servers have closed by then.
const CHECK_INTERVAL_MS: u64 = 50;

/// Sends FIN, and closes the connection in the background when the server has closed its side.
pub(super) fn gracefully(stream: TcpStream) {
    // Unregistered, so that the server's FIN wakes no thread.
    let Ok(stream) = stream.into_std() else { return };
    if is_closed(&stream) || stream.shutdown(Shutdown::Write).is_err() {
        return;
    }
    shoal_world::task::spawn_bounded(async move {
        let elapsed_ms = u64::from(crate::uptime().subsec_millis()) % CHECK_INTERVAL_MS;
        tokio::time::sleep(Duration::from_millis(CHECK_INTERVAL_MS - elapsed_ms)).await;
        if !is_closed(&stream) {
            let _ = tokio::time::timeout(LINGER, drain(stream)).await;
        }
    });
}

/// Whether the server has closed its side, and nothing is unread. Discards up to one byte.
fn is_closed(mut stream: &std::net::TcpStream) -> bool {
    matches!(stream.read(&mut [0]), Ok(0))
}

async fn drain(stream: std::net::TcpStream) -> io::Result<u64> {
    tokio::io::copy(&mut TcpStream::from_std(stream)?.take(MAX_DISCARDED_BYTES), &mut tokio::io::sink()).await
}

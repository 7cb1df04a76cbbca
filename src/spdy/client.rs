//! The client of `portforward.k8s.io`. Unlike the WebSocket protocol with channels, it can half-close a connection.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::frame::{self, FrameHead};
use super::headers::HeaderEncoder;

const ERROR_STREAM: u32 = 1;
const DATA_STREAM: u32 = 3;
/// The maximum payload of a frame that is sent.
const CHUNK_BYTES: usize = 32 << 10;
/// A longer error message of the server is truncated.
const MAX_ERROR_BYTES: u64 = 4 << 10;

/// Connects `local` to a pod's port over `server`, an upgraded `portforward` request. Returns when the pod closes.
pub async fn forward_port(
    server: impl AsyncRead + AsyncWrite,
    local: impl AsyncRead + AsyncWrite,
    port: u16,
) -> io::Result<()> {
    let (from_server, to_server) = tokio::io::split(server);
    let (from_local, to_local) = tokio::io::split(local);
    tokio::select! {
        Err(error) = send(from_local, to_server, port) => Err(error),
        result = receive(from_server, to_local) => result,
    }
}

async fn send(mut local: impl AsyncRead + Unpin, mut server: impl AsyncWrite + Unpin, port: u16) -> io::Result<()> {
    let mut encoder = HeaderEncoder::new()?;
    let port = port.to_string();
    for (id, kind) in [(ERROR_STREAM, "error"), (DATA_STREAM, "data")] {
        let headers = encoder.encode(&[("streamtype", kind), ("port", port.as_str()), ("requestid", "0")])?;
        // The zeros are the associated stream and the priority.
        let open = frame::control(frame::SYN_STREAM, &[&id.to_be_bytes(), &[0; 6], &headers]);
        server.write_all(&open).await?;
    }
    server.flush().await?;
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let count = local.read(&mut buffer).await?;
        let head = frame::data(DATA_STREAM, count == 0, count);
        server.write_all(&[head.as_slice(), buffer.get(..count).unwrap_or_default()].concat()).await?;
        server.flush().await?;
        if count == 0 {
            return Ok(());
        }
    }
}

async fn receive(mut server: impl AsyncRead + Unpin, mut local: impl AsyncWrite + Unpin) -> io::Result<()> {
    loop {
        let mut head = [0; 8];
        server.read_exact(&mut head).await?;
        let head = frame::head(head)?;
        let (FrameHead::Data { length, .. } | FrameHead::Control { length, .. }) = head;
        let mut payload = (&mut server).take(length as u64);
        match head {
            FrameHead::Data { stream: DATA_STREAM, fin, .. } => {
                tokio::io::copy(&mut payload, &mut local).await?;
                if fin {
                    return Ok(());
                }
            }
            // The server sends its error before it closes the data stream.
            FrameHead::Data { stream: ERROR_STREAM, length: 1.., .. } => {
                let mut message = Vec::new();
                payload.take(MAX_ERROR_BYTES).read_to_end(&mut message).await?;
                return Err(io::Error::other(String::from_utf8_lossy(&message).into_owned()));
            }
            FrameHead::Control { kind: frame::RST_STREAM, .. } => {
                return Err(io::Error::other("the server reset the stream"));
            }
            _ => _ = tokio::io::copy(&mut payload, &mut tokio::io::sink()).await?,
        }
    }
}

//! Ports over a WebSocket with channels: two for each port, for data and for what goes wrong.

use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;

use super::pod_ports::PodPorts;
use crate::handlers::streaming::websocket::{Coding, Socket, close, message, receive};
use shoal_kube::status::Status;
use shoal_registry::query::Query;

/// Ports of one request.
const MAX_PORTS: usize = 32;
/// Messages to the client that may wait.
const MAX_WAITING: usize = 16;
/// Data of a port that is read at a time, and that may wait.
const CHUNK_BYTES: usize = 32 << 10;
/// How long one port may hold up the others.
const PATIENCE: Duration = Duration::from_secs(30);

/// The ports that a query names.
pub(super) fn ports(query: &Query) -> Result<Vec<u16>, Status> {
    let named = query.all("ports").flat_map(|list| list.split(',')).filter(|port| !port.is_empty());
    let ports: Result<Vec<u16>, Status> = named
        .map(|port| {
            let number = port.parse().ok().filter(|number| *number > 0);
            number.ok_or_else(|| Status::bad_request(format!("unable to parse {port:?} as a port")))
        })
        .collect();
    ports.and_then(|ports| {
        let few = ports.len() <= MAX_PORTS;
        few.then_some(ports).ok_or_else(|| Status::bad_request(format!("more than {MAX_PORTS} ports")))
    })
}

/// Serves them until the client closes, or all have ended.
pub(super) async fn forwarded(socket: Socket, coding: Coding, ports: &[u16], pod: &PodPorts) {
    let (mut sink, mut source) = socket.split();
    let (out, mut waiting) = mpsc::channel(MAX_WAITING);
    let mut inputs = Vec::new();
    let mut connections = Vec::new();
    for (channel, port) in (0u8..).step_by(2).zip(ports) {
        let (ours, theirs) = tokio::io::duplex(CHUNK_BYTES);
        let (read, write) = tokio::io::split(ours);
        inputs.push(Some(write));
        connections.push(one(channel, *port, (read, theirs), coding, out.clone(), pod));
    }
    drop(out);
    let deliver = async move {
        while let Some(message) = waiting.recv().await {
            if sink.send(message).await.is_err() {
                return;
            }
        }
        close(sink).await;
    };
    let take = async move {
        while let Some((channel, data)) = receive(&mut source, coding).await {
            let Some(input) = inputs.get_mut(usize::from(channel / 2)).filter(|_| channel % 2 == 0) else { continue };
            let Some(pipe) = input else { continue };
            if !matches!(tokio::time::timeout(PATIENCE, pipe.write_all(&data)).await, Ok(Ok(()))) {
                *input = None;
            }
        }
    };
    tokio::select! {
        () = take => {}
        _ = async { tokio::join!(futures::future::join_all(connections), deliver) } => {}
    }
}

/// One port. The first message of each of its channels is its number, little endian.
async fn one(
    channel: u8,
    port: u16,
    (mut read, theirs): (ReadHalf<DuplexStream>, DuplexStream),
    coding: Coding,
    out: mpsc::Sender<Message>,
    pod: &PodPorts,
) {
    for channel in [channel, channel + 1] {
        let _ = out.send(message(coding, channel, &port.to_le_bytes())).await;
    }
    let connection = match pod.connect(port).await {
        Ok(connection) => connection,
        Err(why) => return drop(out.send(message(coding, channel + 1, why.as_bytes())).await),
    };
    let (input, mut output) = tokio::io::split(theirs);
    let carry = async move {
        connection.carry(input, &mut output).await;
        let _ = output.shutdown().await;
    };
    let deliver = async {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = read.read(&mut buffer).await {
            let data = buffer.get(..count).unwrap_or_default();
            if out.send(message(coding, channel, data)).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(carry, deliver);
}

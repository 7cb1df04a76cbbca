//! `portforward`: a client's streams to the ports that a pod has on its loopback address.
//!
//! Over SPDY, alone or inside of a WebSocket, the client opens a pair of streams for each connection, for data and for
//! what goes wrong. Over a WebSocket with channels there is one connection for each port that the query names.

use std::collections::HashMap;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::Response;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;

use self::channels::{forwarded, ports};
use self::pod_ports::PodPorts;
use super::exec::check_running;
use super::pod::PodView;
use super::streaming::spdy::{self, Stream};
use super::streaming::websocket::{self, Coding, Subprotocol};
use super::streaming::{Upgrade, upgrade};
use super::streams::OpenStreams;
use crate::gateway::NodeGateway;
use crate::request::body::Body;
use crate::request::incoming::Incoming;
use crate::request::route::RequestTarget;
use shoal_kube::status::Status;
use shoal_registry::Registry;

mod channels;
mod pod_ports;

/// SPDY inside of a WebSocket.
const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
/// Subprotocols of WebSocket.
const WEB_SOCKETS: [Subprotocol; 4] = [
    Subprotocol { name: TUNNEL, coding: Coding::Binary },
    Subprotocol { name: "v4.channel.k8s.io", coding: Coding::Binary },
    Subprotocol { name: "v4.base64.channel.k8s.io", coding: Coding::Base64 },
    Subprotocol { name: "", coding: Coding::Binary },
];
/// Protocols of SPDY.
const SPDY: [&str; 1] = ["portforward.k8s.io"];
/// Streams whose other half has not come yet; with more the oldest is dropped.
const MAX_HALVES: usize = 64;

/// Hands the connection over to the pod's ports.
pub async fn serve(
    registry: &Registry,
    gateway: &Arc<dyn NodeGateway>,
    streams: &OpenStreams,
    target: &RequestTarget,
    mut incoming: Incoming,
) -> Result<Response<Body>, Status> {
    let pod = PodView::read(registry, target).await?;
    check_running(&pod, "forward ports to")?;
    let ports = ports(&incoming.query)?;
    let (upgrade, response) = upgrade(&mut incoming, &WEB_SOCKETS, &SPDY)?;
    let pod = PodPorts { gateway: Arc::clone(gateway), pod: pod.whole() };
    let hold = streams.hold(&incoming)?;
    hold.run(async move {
        match upgrade {
            Upgrade::Spdy(upgrade, _) => {
                let Ok(upgraded) = upgrade.await else { return };
                over_spdy(TokioIo::new(upgraded), &pod).await;
            }
            Upgrade::WebSocket(handshake) => {
                let Subprotocol { name, coding } = handshake.protocol;
                let Some(socket) = handshake.open().await else { return };
                if name == TUNNEL {
                    websocket::tunnel(socket, |bytes| over_spdy(bytes, &pod)).await;
                } else {
                    forwarded(socket, coding, &ports, &pod).await;
                }
            }
        }
    });
    Ok(response)
}

async fn over_spdy<T>(connection: T, pod: &PodPorts)
where
    T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
{
    let served = spdy::serve(connection, |mut opened: mpsc::Receiver<Stream>| async move {
        let mut halves = Halves::default();
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                stream = opened.recv() => {
                    let Some(stream) = stream else { return };
                    connections.extend(halves.add(stream).map(|(data, error)| carry(data, error, pod)));
                }
                Some(()) = connections.next() => {}
            }
        }
    });
    if let Err(error) = served.await {
        tracing::debug!(%error, "a port-forward connection failed");
    }
}

/// Streams that wait for their other half, by their request.
#[derive(Default)]
struct Halves(HashMap<String, Stream>);

impl Halves {
    /// The pair, data first, where the stream completes one.
    fn add(&mut self, stream: Stream) -> Option<(Stream, Stream)> {
        let is_error = stream.headers.get("streamtype").is_some_and(|kind| kind == "error");
        // Old clients do not name their requests: their streams for data follow those for errors.
        let number = || (if is_error { stream.id } else { stream.id.saturating_sub(2) }).to_string();
        let request = stream.headers.get("requestid").cloned().unwrap_or_else(number);
        match self.0.remove(&request) {
            Some(other) if is_error => Some((other, stream)),
            Some(other) => Some((stream, other)),
            None => {
                if self.0.len() >= MAX_HALVES {
                    let oldest = self.0.iter().min_by_key(|(_, half)| half.id).map(|(request, _)| request.clone());
                    oldest.and_then(|request| self.0.remove(&request));
                }
                self.0.insert(request, stream);
                None
            }
        }
    }
}

/// One connection to the pod.
async fn carry(data: Stream, error: Stream, pod: &PodPorts) {
    let Stream { input, mut output, headers, .. } = data;
    let mut errors = error.output;
    let port = headers.get("port").and_then(|port| port.parse().ok()).filter(|port| *port > 0);
    let connected = match port {
        Some(port) => pod.connect(port).await,
        None => Err("the stream's header \"port\" must be a number from 1 to 65535".to_owned()),
    };
    match connected {
        Ok(connection) => connection.carry(input, &mut output).await,
        Err(why) => drop(errors.write_all(why.as_bytes()).await),
    }
    let _ = output.shutdown().await;
    let _ = errors.shutdown().await;
}

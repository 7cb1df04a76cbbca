//! gRPC requests and responses of CSI drivers, device plugins and DRA drivers.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use shoal_runtime::Error;
use shoal_runtime::csi::{AnnouncedPlugin, CsiPlugins, IdentifiedPlugin, Registrar};
use shoal_runtime::devices::plugin::{CALL_DEADLINE, DevicePlugin, PluginRegistry, serve_registration};
use shoal_runtime::devices::pod_resources::{self, PodResources, PodResourcesSource, ResourceDevices};
use shoal_runtime::dra::{DraDrivers, DraPlugin};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use crate::confined::{SEPARATOR, confined, next_part};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// The responses to the calls of [`csi`].
pub const CSI: &[u8] = b"\n\x09CSIPlugin\x12\x01a\x22\x011~~~~\n\x01a~~~~\n\x01a\x10\x01\x1a\x05\n\x03\n\x01a\
    ~~~~\n\x04\n\x02\x08\x02~~~~\n\x04\x10\x01\x20\x01";
/// The responses to the calls of [`dra`], for a claim with an empty UID.
pub const DRA: &[u8] = b"\n\x07\x12\x05\n\x03\x1a\x01a~~~~\n\x02\x12\0~~~~\n\x0c\n\x03\n\x01a\x10\x01\x20\x01\x2a\x01a";

/// Records whether a request was decoded.
#[derive(Default)]
struct Node(AtomicBool);

#[async_trait]
impl PluginRegistry for Node {
    async fn register(&self, resource: String, version: String, _: PathBuf) -> Result<(), String> {
        self.0.store(true, Ordering::Relaxed);
        if version == "v1beta1" { Ok(()) } else { Err(resource) }
    }
}

#[async_trait]
impl PodResourcesSource for Node {
    async fn pods(&self) -> Result<Vec<PodResources>, String> {
        self.0.store(true, Ordering::Relaxed);
        Ok(vec![PodResources::default()])
    }

    fn allocatable(&self) -> Vec<ResourceDevices> {
        Vec::new()
    }
}

/// Sends the input to the registration socket and to the pod resources socket.
pub fn request(bytes: &[u8]) {
    confined(requests().iter().any(|seed| seed == bytes), async |directory: &Path| {
        let node = Arc::new(Node::default());
        let (plugins, resources) = (directory.join("a"), directory.join("b"));
        tokio::select! {
            biased;
            result = serve_registration(plugins.clone(), node.clone()) => result.expect("the server runs"),
            result = pod_resources::serve(&resources, node.clone()) => result.expect("the server runs"),
            _ = futures::future::join(send(&plugins, bytes), send(&resources, bytes)) => {}
        }
        node.0.load(Ordering::Relaxed)
    });
}

async fn send(directory: &Path, bytes: &[u8]) -> io::Result<u64> {
    let (mut incoming, mut outgoing) = UnixStream::connect(directory.join("kubelet.sock")).await?.into_split();
    let drain = tokio::spawn(async move { tokio::io::copy(&mut incoming, &mut tokio::io::sink()).await });
    outgoing.write_all(bytes).await?;
    // The end of the stream cancels a request, so the server first gets turns to handle it.
    for _ in 0..32 {
        tokio::task::yield_now().await;
    }
    outgoing.shutdown().await?;
    drain.await?
}

/// A valid connection for each socket.
pub fn requests() -> [Vec<u8>; 2] {
    ["/v1beta1.Registration/Register", "/v1.PodResourcesLister/Get"].map(|path| {
        let head = [&[0x83, 0x86, 0x04, path.len() as u8][..], path.as_bytes(), b"\x41\x02/a"].concat();
        let body = frame(DATA, END_STREAM, &prefixed(b"\n\x07v1beta1\x12\x01a\x1a\x03a/b"));
        [PREFACE.to_vec(), SETTINGS.to_vec(), frame(HEADERS, END_HEADERS, &head), body].concat()
    })
}

/// Registers a CSI driver and requests the usage of a volume.
pub fn csi(bytes: &[u8]) {
    // The first response names a socket. A path through `/proc` could leave the sandbox, and frames could hide one.
    if bytes.starts_with(&[0]) || bytes.windows(4).any(|window| window == b"proc") {
        return;
    }
    with_plugin(bytes, CSI, async |socket: PathBuf| {
        let plugins = CsiPlugins::new(socket.with_file_name("node"));
        let registrar = Registrar::at(socket, CALL_DEADLINE);
        if let IdentifiedPlugin::Csi(plugin) = registrar.identify(&plugins, &["DRAPlugin"]).await? {
            plugin.usage(&Default::default(), &Default::default()).await?;
        }
        registrar.notify(None).await
    });
}

/// Makes each call of the device plugin API.
pub fn device(bytes: &[u8]) {
    with_plugin(bytes, &device_responses(), async |socket: PathBuf| {
        let plugin = DevicePlugin::connect(socket).await?;
        let mut watch = plugin.watch().await?;
        while watch.next_list().await.is_ok() {}
        plugin.prefer(&[], &[], 1).await?;
        plugin.allocate(&[]).await?;
        plugin.pre_start(&[]).await
    });
}

/// The responses to the calls of [`device`].
pub fn device_responses() -> Vec<u8> {
    let list = response(b"\n\x12\n\x01a\x12\x07Healthy\x1a\x04\n\x02\x08\x01");
    let allocation = b"\n\x16\x12\0\x1a\0\x22\x10\n\x0bcdi.k8s.io/\x12\x01a".to_vec();
    [b"\x08\x01\x10\x01".to_vec(), list, b"\n\x03\n\x01a".to_vec(), allocation, response(b"")].join(SEPARATOR)
}

/// Makes each call of the DRA API.
pub fn dra(bytes: &[u8]) {
    with_plugin(bytes, DRA, async |socket: PathBuf| {
        let versions = vec!["v1.DRAPlugin".into(), "v1.DRAResourceHealth".into()];
        let announced = AnnouncedPlugin { kind: "DRAPlugin".into(), name: "a".into(), socket, versions };
        let plugin = DraPlugin::new(announced, CALL_DEADLINE)?;
        plugin.prepare(&Default::default()).await?;
        plugin.unprepare(&Default::default()).await?;
        // `serve` reads the health stream and never returns.
        let _ = tokio::time::timeout(Duration::from_millis(20), DraDrivers::default().serve(plugin)).await;
        Ok(())
    });
}

/// Responds to each call with one part of the input: HTTP/2 frames if it starts with a zero, or else a protobuf message.
fn with_plugin(bytes: &[u8], seed: &[u8], calls: impl AsyncFnOnce(PathBuf) -> Result<(), Error> + Send) {
    confined(bytes == seed, async move |directory: &Path| {
        let socket = directory.join("plugin.sock");
        let listener = UnixListener::bind(&socket).expect("the tmpfs is writable");
        let serve = async {
            let mut remaining = bytes;
            while let Ok((stream, _)) = listener.accept().await {
                let part = next_part(&mut remaining);
                tokio::spawn(respond(stream, if part.starts_with(&[0]) { part.to_vec() } else { response(part) }));
            }
        };
        tokio::select! {
            () = serve => false,
            result = calls(socket) => result.is_ok(),
        }
    });
}

/// Sends `frames` after the end of the first request.
async fn respond(mut stream: UnixStream, frames: Vec<u8>) -> io::Result<u64> {
    stream.write_all(SETTINGS).await?;
    stream.read_exact(&mut [0; PREFACE.len()]).await?;
    loop {
        let mut header = [0_u8; 9];
        stream.read_exact(&mut header).await?;
        let [_, high, low, kind, flags, ..] = header;
        stream.read_exact(&mut vec![0; usize::from(u16::from_be_bytes([high, low]))]).await?;
        if matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
            break;
        }
    }
    stream.write_all(&frames).await?;
    stream.shutdown().await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}

fn response(message: &[u8]) -> Vec<u8> {
    let mut frames = vec![frame(HEADERS, END_HEADERS, b"\x88\x0f\x10\x10application/grpc")];
    frames.extend(prefixed(message).chunks(16 << 10).map(|chunk| frame(DATA, 0, chunk)));
    frames.push(frame(HEADERS, END_HEADERS | END_STREAM, b"\0\x0bgrpc-status\x010"));
    frames.concat()
}

fn prefixed(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// An HTTP/2 frame of stream 1.
fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
}

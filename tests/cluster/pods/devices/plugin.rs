//! A device plugin without hardware, in the test's process, and a gRPC client for the node's sockets.

use std::convert::Infallible;
use std::io::{Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::cluster::node::PATIENCE;
use crate::mesh::csi::wire::{Wire, bytes, entry, number};

pub const RESOURCE: &str = "plugin.test/widget";

/// Serves until it is dropped, and then leaves its socket behind as a crashed process does.
pub struct TestPlugin {
    state: Arc<State>,
    runtime: Option<tokio::runtime::Runtime>,
}

struct State {
    /// The device IDs. One that ends in `!` is unhealthy.
    devices: watch::Sender<Vec<&'static str>>,
    hangs: AtomicBool,
    /// The methods that were called, each with its device IDs.
    calls: Mutex<Vec<String>>,
    /// The file that it mounts into containers.
    library: PathBuf,
}

impl TestPlugin {
    /// It is its own registrar if `socket` is in the registration directory.
    pub fn start(socket: &Path, library: &Path, devices: &[&'static str]) -> Self {
        let devices = watch::Sender::new(devices.to_vec());
        let state = Arc::new(State { devices, hangs: false.into(), calls: Mutex::default(), library: library.into() });
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = UnixListener::bind(socket).unwrap();
        listener.set_nonblocking(true).unwrap();
        let served = state.clone();
        runtime.spawn(async move {
            let listener = tokio::net::UnixListener::from_std(listener).unwrap();
            while let Ok((stream, _)) = listener.accept().await {
                let state = served.clone();
                let service = hyper::service::service_fn(move |request| respond(state.clone(), request));
                let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
            }
        });
        Self { state, runtime: Some(runtime) }
    }

    pub fn list(&self, devices: &[&'static str]) {
        self.state.devices.send_replace(devices.to_vec());
    }

    /// From now on, `Allocate` never responds.
    pub fn hang(&self) {
        self.state.hangs.store(true, Ordering::SeqCst);
    }

    /// The device IDs of each call of a method.
    pub fn calls(&self, method: &str) -> Vec<String> {
        self.state.calls.lock().iter().filter_map(|call| Some(call.strip_prefix(method)?.trim().to_owned())).collect()
    }
}

impl Drop for TestPlugin {
    fn drop(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
    }
}

/// Makes one call as gRPC for Go does, with the socket's path as the authority. `None` if the call fails.
pub fn call(socket: &Path, method: &str, message: &[u8]) -> Option<Wire> {
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
    };
    let field = |index: u8, value: &str| [&[0x40 | index, value.len() as u8], value.as_bytes()].concat();
    let authority = field(1, "/var/lib/kubelet/device-plugins/kubelet.sock");
    let headers = [vec![0x83, 0x86], field(4, method), authority, field(31, "application/grpc")].concat();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let request = [preface, frame(4, 0, 0, &[]), frame(1, 4, 1, &headers), frame(0, 1, 1, &framed(message))];
    let mut connection = UnixStream::connect(socket).ok()?;
    connection.set_read_timeout(Some(PATIENCE)).unwrap();
    connection.write_all(&request.concat()).ok()?;
    let mut data = Vec::new();
    loop {
        let mut header = [0; 9];
        connection.read_exact(&mut header).ok()?;
        let mut payload = vec![0; u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize];
        connection.read_exact(&mut payload).ok()?;
        match header[3] {
            0 => data.extend(payload),
            // The trailers, or a reset.
            1 if header[4] & 1 == 1 => return Some(Wire(data.get(5..)?.to_vec())),
            3 => return None,
            _ => {}
        }
    }
}

type Frames = StreamBody<stream::BoxStream<'static, Result<Frame<Bytes>, Infallible>>>;

async fn respond(state: Arc<State>, request: http::Request<Incoming>) -> Result<http::Response<Frames>, hyper::Error> {
    let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
    let request = Wire(request.into_body().collect().await?.to_bytes()[5..].to_vec());
    let frames = if method == "ListAndWatch" {
        let mut devices = state.devices.subscribe();
        devices.mark_changed();
        let next = |mut devices: watch::Receiver<Vec<&'static str>>| async move {
            devices.changed().await.ok()?;
            let list: Vec<u8> = devices.borrow_and_update().iter().flat_map(|id| device(id)).collect();
            Some((Frame::data(Bytes::from(framed(&list))), devices))
        };
        stream::unfold(devices, next).boxed()
    } else {
        let message = state.handle(&method, &request);
        if method == "Allocate" && state.hangs.load(Ordering::SeqCst) {
            () = std::future::pending().await;
        }
        let trailers = http::HeaderMap::from_iter([(http::HeaderName::from_static("grpc-status"), 0_u32.into())]);
        stream::iter([Frame::data(Bytes::from(framed(&message))), Frame::trailers(trailers)]).boxed()
    };
    let body = StreamBody::new(frames.map(Ok).boxed());
    Ok(http::Response::builder().header("content-type", "application/grpc").body(body).unwrap())
}

impl State {
    fn handle(&self, method: &str, request: &Wire) -> Vec<u8> {
        let holder = match method {
            "Allocate" | "GetPreferredAllocation" => request.field(1),
            "PreStartContainer" => request.clone(),
            _ => Wire::default(),
        };
        let ids: Vec<String> = holder.all(1).into_iter().map(|id| String::from_utf8(id.0).unwrap()).collect();
        self.calls.lock().push(format!("{method} {}", ids.concat()));
        match method {
            "GetInfo" => [bytes(1, "DevicePlugin"), bytes(2, RESOURCE), bytes(4, "v1beta1")].concat(),
            "GetDevicePluginOptions" => [number(1, 1), number(2, 1)].concat(),
            // The opposite of the node's own order.
            "GetPreferredAllocation" => bytes(1, ids.iter().rev().flat_map(|id| bytes(1, id)).collect::<Vec<_>>()),
            "Allocate" => {
                let mount = [bytes(1, "/lib/widget"), bytes(2, self.library.to_str().unwrap()), number(3, 1)].concat();
                let node = [bytes(1, "/dev/widget"), bytes(2, "/dev/zero"), bytes(3, "rw")].concat();
                let cdi = bytes(1, "k8s.plugin.test/claim=extra");
                // Kubernetes' sample plugin also names a path that the host lacks.
                let missing = [bytes(1, "/state"), bytes(2, self.library.with_extension("d").to_str().unwrap())];
                let mounts = [bytes(2, mount), bytes(2, missing.concat())].concat();
                bytes(1, [entry(1, "WIDGETS", &ids.concat()), mounts, bytes(3, node), bytes(5, cdi)].concat())
            }
            _ => Vec::new(),
        }
    }
}

fn device(id: &str) -> Vec<u8> {
    let health = if id.ends_with('!') { "Unhealthy" } else { "Healthy" };
    bytes(1, [bytes(1, id.trim_end_matches('!')), bytes(2, health), bytes(3, bytes(1, number(1, 1)))].concat())
}

fn framed(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

//! A CSI driver and its registrar, in the test's process. Its volumes are directories that every machine reaches.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::wire::{Wire, bytes, entry, number};

pub const NAME: &str = "csi.test";
/// Where it is its own registrar, below the data directory.
pub const SOCKET: &str = "plugins_registry/test.sock";

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    /// Does the work, and answers with bytes that are no message.
    Garbage,
    /// Does the work, and never answers.
    Hang,
    /// Does the work, and closes the connection.
    Die,
    /// Does nothing, and answers with this gRPC code.
    Code(u32),
}

/// Serves until it is dropped.
pub struct Driver {
    state: Arc<Mutex<State>>,
    runtime: Option<tokio::runtime::Runtime>,
    socket: PathBuf,
}

#[derive(Default)]
struct State {
    node: String,
    data: PathBuf,
    root: PathBuf,
    disks: PathBuf,
    faults: BTreeMap<String, Fault>,
    calls: Vec<(String, Wire)>,
    mounts: Vec<PathBuf>,
}

impl Driver {
    pub fn start(node: &str, data: &Path, disks: &Path, socket: &str) -> Self {
        Self::start_with_root(node, data, disks, socket, Path::new("/var/lib/kubelet"))
    }

    /// Starts a driver that is configured with `root` as the kubelet's root directory.
    pub fn start_with_root(node: &str, data: &Path, disks: &Path, socket: &str, root: &Path) -> Self {
        let state = Arc::new(Mutex::new(State {
            node: node.into(),
            data: data.into(),
            root: root.into(),
            disks: disks.into(),
            ..State::default()
        }));
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (socket, served) = (data.join(socket), state.clone());
        fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        listener.set_nonblocking(true).unwrap();
        runtime.spawn(async move {
            let listener = tokio::net::UnixListener::from_std(listener).unwrap();
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, served.clone()));
            }
        });
        Self { state, runtime: Some(runtime), socket }
    }

    /// Spoils the next call of a method.
    pub fn fail(&self, method: &str, fault: Fault) {
        self.state.lock().faults.insert(method.into(), fault);
    }

    pub fn has_faults_left(&self) -> bool {
        !self.state.lock().faults.is_empty()
    }

    /// The requests of a method so far.
    pub fn calls(&self, method: &str) -> Vec<Wire> {
        self.state.lock().calls.iter().filter(|call| call.0 == method).map(|call| call.1.clone()).collect()
    }

    /// Unmounts the volume `data` of all pods without a request, as ceph-csi does when it repairs a mount for another pod.
    pub fn lose_targets(&self) {
        let mounts = &mut self.state.lock().mounts;
        mounts.retain(|path| !path.ends_with("data/mount") || umount2(path, MntFlags::MNT_DETACH).is_err());
    }

    pub fn mounts(&self) -> usize {
        self.state.lock().mounts.len()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
        let _ = fs::remove_file(&self.socket);
        self.state.lock().mounts.iter().for_each(|path| _ = umount2(path, MntFlags::MNT_DETACH));
    }
}

async fn serve(stream: tokio::net::UnixStream, state: Arc<Mutex<State>>) {
    let death = Arc::new(Notify::new());
    let answer = |request: http::Request<hyper::body::Incoming>| {
        let (state, death) = (state.clone(), death.clone());
        async move {
            let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
            let asked = Wire(request.into_body().collect().await?.to_bytes()[5..].to_vec());
            let (fault, mut message) = state.lock().call(&method, asked);
            let mut code = 0;
            match fault {
                Some(Fault::Garbage) => message = vec![0xff; 40],
                Some(Fault::Code(other)) => code = other,
                Some(Fault::Die) => death.notify_one(),
                _ => {}
            }
            if matches!(fault, Some(Fault::Die | Fault::Hang)) {
                () = std::future::pending().await;
            }
            let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
            let trailers = http::HeaderMap::from_iter([(http::HeaderName::from_static("grpc-status"), code.into())]);
            let body =
                Full::new(Bytes::from(framed)).with_trailers(std::future::ready(Some(Ok::<_, Infallible>(trailers))));
            let body = http_body_util::StreamBody::new(http_body_util::BodyStream::new(body));
            Ok::<_, hyper::Error>(
                http::Response::builder().header("content-type", "application/grpc").body(body).unwrap(),
            )
        }
    };
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    tokio::select! {
        _ = server.serve_connection(TokioIo::new(stream), hyper::service::service_fn(answer)) => {}
        () = death.notified() => {}
    }
}

impl State {
    fn call(&mut self, method: &str, asked: Wire) -> (Option<Fault>, Vec<u8>) {
        let fault = self.faults.remove(method);
        if !matches!(fault, Some(Fault::Code(_))) {
            self.work(method, &asked);
        }
        let answer = self.answer(method, &asked);
        self.calls.push((method.into(), asked));
        (fault, answer)
    }

    fn answer(&self, method: &str, asked: &Wire) -> Vec<u8> {
        let can = |all: &[u64]| all.iter().map(|one| bytes(1, bytes(1, number(1, *one)))).collect();
        let size = || number(1, asked.field(2).text(1).parse().unwrap());
        let fields: Vec<Vec<u8>> = match method {
            "GetInfo" => vec![
                bytes(1, "CSIPlugin"),
                bytes(2, NAME),
                bytes(3, format!("{}/{SOCKET}", self.root.display())),
                bytes(4, "1.0.0"),
            ],
            "GetPluginInfo" => vec![bytes(1, NAME), bytes(2, "1")],
            "GetPluginCapabilities" => can(&[1, 2]),
            "NodeGetInfo" => {
                vec![bytes(1, format!("id-{}", self.node)), number(2, 9), bytes(3, entry(1, "csi.test/rack", "one"))]
            }
            "NodeGetCapabilities" => can(&[1, 2, 3]),
            "NodeGetVolumeStats" => {
                vec![bytes(1, [number(1, 700), number(2, 1000), number(3, 300), number(4, 1)].concat())]
            }
            "ControllerGetCapabilities" => can(&[1, 2, 9]),
            "CreateVolume" => vec![bytes(1, [size(), bytes(2, asked.text(1))].concat())],
            "ControllerExpandVolume" => vec![size(), number(2, 1)],
            _ => Vec::new(),
        };
        fields.concat()
    }

    fn work(&mut self, method: &str, asked: &Wire) {
        let path = |field| self.data.join(Path::new(&asked.text(field)).strip_prefix(&self.root).unwrap());
        let disk = self.disks.join(asked.text(1));
        match method {
            "NodeStageVolume" => self.bind(&disk, path(3)),
            "NodePublishVolume" if !asked.field(5).all(1).is_empty() => {
                _ = mknod(&path(4), SFlag::S_IFBLK, Mode::S_IRWXU, makedev(7, 0xfff));
            }
            "NodePublishVolume" => self.bind(&if asked.text(3).is_empty() { disk } else { path(3) }, path(4)),
            "NodeUnpublishVolume" | "NodeUnstageVolume" => {
                let path = path(2);
                // Lazily: a process that another test forks holds a copy of every descriptor for a moment.
                self.mounts.retain(|one| *one != path || umount2(one, MntFlags::MNT_DETACH).is_err());
            }
            "DeleteVolume" => _ = fs::remove_dir_all(disk),
            _ => {}
        }
    }

    fn bind(&mut self, source: &Path, target: PathBuf) {
        if !self.mounts.contains(&target) {
            [source, &target].into_iter().try_for_each(fs::create_dir_all).unwrap();
            mount(Some(source), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
            self.mounts.push(target);
        }
    }
}

//! A DRA driver without hardware, in the test's process. Each device is the null device under another name.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::cluster::node::run;
use crate::mesh::csi::wire::{Wire, bytes, number};

pub const NAME: &str = "dra.test";

/// The state that outlives an instance of the driver, as that of hardware does.
#[derive(Default)]
pub struct Hardware {
    pub kubeconfig: PathBuf,
    pub cdi_directory: PathBuf,
    /// The result of every preparation, if not empty.
    pub error: &'static str,
    /// The uids of the prepared claims.
    pub prepared: BTreeSet<String>,
    pub prepare_calls: usize,
}

/// One instance. Dropping it is a crash: its socket remains.
pub struct Driver {
    _runtime: tokio::runtime::Runtime,
}

impl Driver {
    /// Listens at `socket` in the registration directory, and offers the protocol in `version`.
    pub fn start(hardware: &Arc<Mutex<Hardware>>, socket: PathBuf, version: &'static str) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(async { tokio::net::UnixListener::bind(socket) }).unwrap();
        let hardware = Arc::clone(hardware);
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let hardware = Arc::clone(&hardware);
                let service = hyper::service::service_fn(move |request| respond(hardware.clone(), version, request));
                let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
            }
        });
        Self { _runtime: runtime }
    }
}

type Frames = stream::BoxStream<'static, Result<Frame<Bytes>, Infallible>>;

async fn respond(
    hardware: Arc<Mutex<Hardware>>,
    version: &'static str,
    request: http::Request<Incoming>,
) -> Result<http::Response<StreamBody<Frames>>, hyper::Error> {
    let path = request.uri().path().to_owned();
    let claims = Wire(request.into_body().collect().await?.to_bytes()[5..].to_vec());
    let results = |call: fn(&mut Hardware, &Wire) -> Vec<u8>| -> Vec<u8> {
        let result = |claim: &Wire| [bytes(1, claim.text(2)), bytes(2, call(&mut hardware.lock(), claim))].concat();
        claims.all(1).iter().flat_map(|claim| bytes(1, result(claim))).collect()
    };
    let method = path.strip_prefix(&format!("/k8s.io.kubelet.pkg.apis.dra.{version}.DRAPlugin/")).unwrap_or(&path);
    let message: Vec<u8> = match method {
        "/pluginregistration.Registration/GetInfo" => {
            let services = [bytes(4, format!("{version}.DRAPlugin")), bytes(4, "v1.DRAResourceHealth")].concat();
            [bytes(1, "DRAPlugin"), bytes(2, NAME), services].concat()
        }
        "/v1.DRAResourceHealth/NodeWatchResources" => {
            let device = bytes(1, [bytes(1, "node-a"), bytes(2, "gpu-1")].concat());
            bytes(1, [device, number(2, 2), number(4, 3600), bytes(5, "too hot")].concat())
        }
        "NodePrepareResources" => results(Hardware::prepare),
        "NodeUnprepareResources" => results(Hardware::unprepare),
        _ => Vec::new(),
    };
    let data = Bytes::from([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat());
    let trailers = http::HeaderMap::from_iter([(http::HeaderName::from_static("grpc-status"), 0_u16.into())]);
    let first = stream::iter([Ok(Frame::data(data))]);
    let frames: Frames = if method.ends_with("NodeWatchResources") {
        first.chain(stream::pending()).boxed()
    } else {
        first.chain(stream::iter([Ok(Frame::trailers(trailers))])).boxed()
    };
    Ok(http::Response::builder().header("content-type", "application/grpc").body(StreamBody::new(frames)).unwrap())
}

impl Hardware {
    fn prepare(&mut self, claim: &Wire) -> Vec<u8> {
        if !self.error.is_empty() {
            return bytes(2, self.error);
        }
        let uid = claim.text(2);
        let mut get = Command::new("kubectl");
        get.env("KUBECONFIG", &self.kubeconfig).args(["get", "resourceclaim", &claim.text(3), "-o=json"]);
        let stored: Value = serde_json::from_str(&run(&mut get)).unwrap();
        let result = &stored["status"]["allocation"]["devices"]["results"][0];
        let [request, device] = ["request", "device"].map(|field| result[field].as_str().unwrap());
        let node = json!({ "path": format!("/dev/{device}"), "hostPath": "/dev/null" });
        let edits = json!({ "env": [format!("DEVICE={device}")], "deviceNodes": [node] });
        let devices = json!([{ "name": uid, "containerEdits": edits }]);
        let spec = json!({ "cdiVersion": "0.6.0", "kind": format!("k8s.{NAME}/claim"), "devices": devices });
        fs::write(self.cdi_directory.join(format!("{uid}.json")), spec.to_string()).unwrap();
        let cdi_name = format!("k8s.{NAME}/claim={uid}");
        self.prepared.insert(uid);
        self.prepare_calls += 1;
        bytes(1, [bytes(1, request), bytes(2, "node-a"), bytes(3, device), bytes(4, cdi_name)].concat())
    }

    fn unprepare(&mut self, claim: &Wire) -> Vec<u8> {
        let uid = claim.text(2);
        if self.prepared.remove(&uid) {
            fs::remove_file(self.cdi_directory.join(format!("{uid}.json"))).unwrap();
        }
        Vec::new()
    }
}

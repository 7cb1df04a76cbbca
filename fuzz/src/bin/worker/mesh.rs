//! Requests to the leader, and responses to its requests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use serde_json::{Value, json};
use shoal_actors::cluster::feed::{FeedFrame, FeedRequest, FeedStream};
use shoal_actors::cluster::{admission_status, node_reports};
use shoal_actors::reach::{PODS, Reach};
use shoal_api::gateway::{ContainerRef, NodeGateway as _};
use shoal_api::handlers::cluster_admin::changes::PeerChangeLogs;
use shoal_api::handlers::image_upload::UploadStep;
use shoal_fuzz::{pem, split};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_mesh::address::{Address, Class, MAX_ACTOR_NAME, Rejection};
use shoal_mesh::fabric::Duplex;
use shoal_mesh::handle::Mesh;
use shoal_mesh::join::{JoinAnswer, JoinDoor as _, MAX_REQUEST, decode};
use shoal_mesh::router::{Handler, Protocol, Stream, Streams};
use shoal_mesh::sender::Senders;
use shoal_model::{NodeId, ObjectKey, Revision};
use shoal_plan::cluster::settings::{NodeSettingsReport, REPORT};
use shoal_registry::change_log::ChangeQuery;
use shoal_world::exec::ExecSpec;
use tokio::io::{AsyncWriteExt as _, copy, sink};

use crate::cluster::{Cluster, join_token};
use crate::{Outcome, SEPARATOR, SETUP_TIMEOUT, pack};

/// Stands for the UID of the worker's pod, and has its length.
const POD_UID: &str = "00000000-0000-4000-8000-000000000000";

/// A peer's handler that responds with the input. A stream's grant precedes the separator.
#[derive(Clone)]
struct Scripted(Vec<u8>);

impl Protocol for Scripted {
    const ACTOR: &'static str = "scripted";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = Option<ChangeQuery>;
    type Answer = String;

    fn senders(_: &Option<ChangeQuery>) -> Senders {
        Senders::Members
    }
}

#[async_trait]
impl Handler<Self> for Scripted {
    async fn handle(&self, _: &NodeId, _: Option<ChangeQuery>) -> Result<String, Rejection> {
        Ok(String::from_utf8_lossy(&self.0).into_owned())
    }
}

#[async_trait]
impl Streams for Scripted {
    async fn open(&self, _: &NodeId, _: u16, _: Bytes) -> Result<Box<dyn Stream>, Rejection> {
        Ok(Box::new(self.clone()))
    }
}

#[async_trait]
impl Stream for Scripted {
    fn grant(&mut self) -> Bytes {
        Bytes::copy_from_slice(split(&self.0, SEPARATOR).0)
    }

    async fn serve(self: Box<Self>, duplex: Duplex) {
        let _ = exchange(duplex, split(&self.0, SEPARATOR).1).await;
    }
}

async fn exchange(mut duplex: Duplex, bytes: &[u8]) -> std::io::Result<u64> {
    duplex.send.write_all(bytes).await?;
    duplex.send.flush().await?;
    // A relay discards the packets in transit when its stream ends.
    tokio::time::sleep(Duration::from_millis(2)).await;
    duplex.send.shutdown().await?;
    copy(&mut duplex.receive, &mut sink()).await
}

/// Reads the first line of an input: `SENDER ACTOR`.
fn route<'a>(cluster: &'a Cluster, line: &[u8]) -> Outcome<(&'a Mesh, Address)> {
    let (sender, actor) = split(line, b" ");
    let actor = std::str::from_utf8(&actor[..actor.len().min(MAX_ACTOR_NAME)])?;
    let sender = if sender == b"standby" { &cluster.standby } else { &cluster.worker };
    Ok((sender, Address::new(cluster.leader.mesh.me(), actor)))
}

/// Bypasses the QUIC port, which admits two requests per second from an address.
pub async fn join(cluster: &Cluster, bytes: &[u8]) -> Outcome {
    let request = Bytes::copy_from_slice(&bytes[..bytes.len().min(MAX_REQUEST)]);
    match decode::<JoinAnswer>(&cluster.join.join(SocketAddr::from(([127, 0, 0, 1], 1)), request).await)? {
        JoinAnswer::Admitted(_) | JoinAnswer::CheckTunnel { .. } => Ok(()),
        JoinAnswer::Refused { reason } => Err(reason.into()),
    }
}

/// The request follows the first line.
pub async fn call(cluster: &Cluster, bytes: &[u8]) -> Outcome {
    let (line, body) = split(bytes, b"\n");
    let (sender, to) = route(cluster, line)?;
    let body = match split(body, POD_UID.as_bytes()) {
        (_, []) => body.to_vec(),
        (before, after) => [before, cluster.pod_uid.as_bytes(), after].concat(),
    };
    let response = sender.links().call(&to.node, Class::Control, &to.actor, 1, body.into(), SETUP_TIMEOUT).await?;
    if response.starts_with(b"\x81\xa3Err") { Err(String::from_utf8_lossy(&response).into()) } else { Ok(()) }
}

/// The input is a certificate signing request in DER.
pub async fn certificate(cluster: &Cluster, der: &[u8]) -> Outcome {
    let mut outcome = Ok(());
    for request in certificate_calls(der) {
        outcome = outcome.and(call(cluster, &request).await);
    }
    outcome
}

/// The header, the separator and the data follow the first line.
pub async fn stream(cluster: &Cluster, bytes: &[u8]) -> Outcome {
    let (line, rest) = split(bytes, b"\n");
    let (sender, to) = route(cluster, line)?;
    let (header, data) = split(rest, SEPARATOR);
    let (_, duplex) = sender.open(&to, Class::Control, 1, Bytes::copy_from_slice(header), SETUP_TIMEOUT).await?;
    let _ = exchange(duplex, data).await;
    Ok(())
}

/// The first line selects the reader of a peer's stream. The peer only replays the input and starts no process.
pub async fn stream_response(cluster: &Cluster, bytes: &[u8]) -> Outcome {
    let (line, script) = split(bytes, b"\n");
    let actor = if line == b"feed" { "feed" } else { PODS };
    cluster.standby.exports().serve_streams(actor, 1..=1, Senders::Members, Arc::new(Scripted(script.to_vec())));
    let reach = Reach::new("leader", cluster.host.gateway.clone(), cluster.leader.mesh.clone(), None);
    if line == b"feed" {
        let mut feed = FeedStream::open(&cluster.worker, cluster.standby.me(), FeedRequest::default()).await?;
        while !matches!(feed.receive::<FeedFrame>().await?, FeedFrame::End { .. }) {}
    } else if line == b"upload" {
        let result = reach.upload_image("standby", UploadStep::Import { id: 1 }, Bytes::new()).await;
        result.map_err(|status| status.message)?;
    } else {
        let container = ContainerRef { node: "standby".into(), ..ContainerRef::default() };
        let spec = ExecSpec { command: Vec::new(), tty: true, stdin: false };
        let mut session = reach.exec(&container, &spec).await.map_err(|status| status.message)?;
        copy(&mut session.stdout, &mut sink()).await?;
        session.exit.await?;
    }
    Ok(())
}

/// Reads the input as each kind of JSON report of a node.
pub async fn report(cluster: &Cluster, bytes: &[u8]) -> Outcome {
    let node = json!({ "metadata": { "name": "a", "annotations": { REPORT: String::from_utf8_lossy(bytes) } } });
    let key = ObjectKey::new(id::NODES, "", "a");
    let settings = NodeSettingsReport::of(&Object::read(key.clone(), Revision(1), node.to_string().into()));
    for actor in ["node/reports", "changes/reports", "admission/reports"] {
        cluster.standby.exports().serve::<Scripted>(actor, Arc::new(Scripted(bytes.to_vec())));
    }
    admission_status::collect(&cluster.leader.mesh, vec!["standby".into()]).await;
    let query = ChangeQuery { key, name_prefix: String::new(), first_revision: 0 };
    let changes = PeerChangeLogs::query(&cluster.leader, &query).await.into_iter().find_map(|(_, report)| report);
    node_reports::fetch(&cluster.leader.mesh, "standby").await.map_err(|status| status.message)?;
    settings.and(changes).ok_or("a report is malformed")?;
    Ok(())
}

/// A valid request for a new key.
pub fn signing_request() -> Vec<u8> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key is generated");
    rcgen::CertificateParams::default().serialize_request(&key).expect("the request is signed").der().to_vec()
}

fn message(line: &str, body: Value) -> Vec<u8> {
    [format!("{line}\n").into_bytes(), pack(body)].concat()
}

fn certificate_calls(der: &[u8]) -> Vec<Vec<u8>> {
    let csr = pem("CERTIFICATE REQUEST", der);
    vec![
        message("worker kubelet-certificates", json!({ "csr_pem": csr, "addresses": [{ "V4": [192, 0, 2, 1] }] })),
        message("worker authority", json!({ "Renew": { "name": "worker", "csr_pem": csr } })),
        message("standby authority", json!({ "ServeApi": csr })),
    ]
}

/// Seeds of [`join`].
pub fn joins() -> [Vec<u8>; 1] {
    [pack(json!({
        "protocol": 2, "token": join_token().presented(), "name": "a", "release": "0.2.0", "level": u32::MAX,
        "addresses": [{ "V4": [[192, 0, 2, 1], 1] }], "labels": ["a=b"], "taints": ["a=b:NoSchedule"], "zone": "a",
        "pod_cidr": "10.244.9.0/24", "worker": true, "returns": false, "subnets": [], "unknown": [{ "a": 1 }],
        "node_csr_pem": pem("CERTIFICATE REQUEST", &signing_request()),
    }))]
}

/// Seeds of [`call`].
pub fn calls() -> Vec<Vec<u8>> {
    let command = |command: Value| message("worker commands", json!({ "cause": 1, "command": command }));
    let (node, pod) = (ObjectKey::new(id::NODES, "", "worker"), ObjectKey::new(id::PODS, "a", "a"));
    let status = r#"{"status":{"conditions":[{"type":"Ready","status":"True"}]}}"#;
    let created = r#"{"apiVersion":"v1","kind":"Node","metadata":{"name":"worker"}}"#;
    let bound = json!({ "apiVersion": "v1", "kind": "Pod", "name": "a", "uid": POD_UID });
    let token = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": { "boundObjectRef": bound } });
    let mut seeds = certificate_calls(&signing_request());
    seeds.extend([
        command(json!({ "Create": { "group": "", "plural": "nodes", "namespace": "", "body": created } })),
        command(json!({ "Patch": { "key": node, "subresource": "status", "body": status, "applied": ["Ready"] } })),
        command(json!({ "Patch": { "key": pod, "subresource": "status", "body": status } })),
        message("worker tokens", json!({ "namespace": "a", "name": "default", "body": token.to_string() })),
        message("worker kubelet-reviews", json!([{ "Token": "a.b.c" }, "Metrics"])),
        message("worker liveness", json!("Standing")),
        message("worker api/stopping", json!({ "generation": 1 })),
        message("worker api/connections", json!({ "client": { "V4": [[192, 0, 2, 1], 1] } })),
        message("worker admission/reports", Value::Null),
        message("worker links/reports", json!({ "peers": ["standby"], "probe": false })),
        message("worker replica/forwarded", json!({ "ReadIndex": { "remind": true, "follows": null, "dated": true } })),
        message("standby replica-writes", json!({ "ManifestReport": {} })),
    ]);
    seeds
}

/// Seeds of [`call`] that are well formed, but that the leader may refuse.
pub fn refused_calls() -> Vec<Vec<u8>> {
    let key = ObjectKey::new(id::PODS, "a", "b");
    vec![
        message("worker api/address", Value::Null),
        message(
            "worker commands",
            json!([1, { "Update": { "key": key, "subresource": "status", "revision": 1, "body": "{}" } }]),
        ),
        message("worker commands", json!([1, { "Delete": { "key": key, "grace_seconds": 0 } }])),
        message("worker changes/reports", json!({ "key": key, "name_prefix": "", "first_revision": 0 })),
        message("worker authority", json!({ "Drain": ["worker", "Check"] })),
        message("worker authority", json!("Renumber")),
    ]
}

fn with_data(line: &str, header: Value, data: &[u8]) -> Vec<u8> {
    [message(line, header).as_slice(), SEPARATOR, data].concat()
}

/// Seeds of [`stream`].
pub fn streams() -> [Vec<u8>; 3] {
    let packet = b"\0\x12\xc0\0\0\0\x01\x08abcdefgh\0\0\x01\0";
    [
        with_data("worker feed", json!({ "revision": 1, "resumes": true, "directory": true }), b"\0\0\0\x01\x01"),
        with_data("worker relay", json!({ "target": "standby", "a": [[1]] }), packet),
        with_data("worker relay-end", json!({ "origin": "standby" }), packet),
    ]
}

/// Seeds of [`stream_response`].
pub fn stream_responses() -> [Vec<u8>; 3] {
    let key = ObjectKey::new(id::PODS, "a", "a");
    let frames = [
        json!({ "Object": [key, [1, "{}"], true] }),
        json!({ "Source": [[], false, true] }),
        json!({ "End": [1, true] }),
    ];
    [
        with_data("exec", json!({ "Ok": null }), b"\x01\0\0\0\x01a\x02\0\0\0\x01b\x03\0\0\0\x04\0\0\0\0"),
        with_data("upload", Value::Null, &pack(json!({ "Ok": { "state": "imported", "images": ["a"], "a": [[1]] } }))),
        with_data("feed", Value::Null, &frames.map(|frame| crate::with_length(&pack(frame))).concat()),
    ]
}

//! Join requests, and the mesh requests and responses that a worker can send. They are decoded but not executed.
#![no_main]

use serde_json::{Value, json};
use shoal_actors::cluster::commands::kubelet::{KubeletCertificateCalls, KubeletReviewCalls};
use shoal_actors::cluster::commands::tokens::TokenCall;
use shoal_actors::cluster::feed::FeedRequest;
use shoal_actors::cluster::replica_writes::ReplicaWriteCalls;
use shoal_actors::cluster::senders;
use shoal_actors::control::crash_reports::CrashReports;
use shoal_actors::control::report::Reports;
use shoal_actors::network::hold::calls::{ActivityCalls, WakeCalls};
use shoal_actors::node::member_check::verdict::{StandingRequest, StandingResponse};
use shoal_actors::pushed_images::sweep::SweepCalls;
use shoal_actors::pushed_images::{BlobHeader, ClaimBlobs, ResolveImage};
use shoal_actors::upgrade::protocol::UpgradeCalls;
use shoal_kube::resource::id;
use shoal_mesh::identity::requested_key;
use shoal_mesh::join::{self, JoinRequest};
use shoal_mesh::router::Protocol;
use shoal_model::ObjectKey;
use shoal_model::json_text::{self, MAX_MESSAGE_VALUES, read_with_limit};
use shoal_model::message_pack::decode_named;

shoal_fuzz::entry_points!(stack: shoal_fuzz::decoder_stack(shoal_fuzz::DECODER_STACK_BYTES), [
    |bytes| _ = senders::fuzz::fuzz(bytes) => senders::fuzz::seeds(),
    join_request => [join_seed()],
    |der| drop(requested_key(&shoal_fuzz::pem("CERTIFICATE REQUEST", der))) => [signing_request()],
    token => [pack(json!({ "namespace": "a", "name": "a", "body": r#"{"spec":{"audiences":["a"]}}"# }))],
    |bytes| _ = decode_named::<FeedRequest>(bytes) => [pack(json!({ "revision": 1, "resumes": true, "a": [[1]] }))],
    call::<KubeletReviewCalls> => [pack(json!([{ "Token": "a" }, "Metrics"]))],
    call::<KubeletCertificateCalls> => [pack(json!({ "csr_pem": "a", "addresses": [{ "V4": [192, 0, 2, 1] }] }))],
    call::<ReplicaWriteCalls> => [json!({ "ManifestReport": {} }), json!({ "BackupInventory": {} })].map(pack),
    call::<SweepCalls> => [pack(json!({ "owner": { "namespace": "a", "uid": "1" }, "digests": ["a"] }))],
    call::<ClaimBlobs> => [pack(json!([{ "digest": "a", "size": 1 }]))],
    call::<ResolveImage> => [pack(json!(["a", "shoal.local/a/a:1"]))],
    |bytes| _ = json_text::read::<BlobHeader>(bytes) => [blob_header_seed()],
    call::<WakeCalls> => [pack(json!([ObjectKey::new(id::SERVICES, "a", "a")]))],
    call::<ActivityCalls> => [pack(json!({ "Ok": { "a": [1] } }))],
    call::<UpgradeCalls> => [pack(json!({ "a": [1] }))],
    call::<Reports> => [pack(json!([{ "a": [1] }]))],
    call::<CrashReports> => [pack(json!([{ "a": [1] }]))],
    |bytes| _ = decode_named::<StandingRequest>(bytes) => [pack(json!({ "node": "a", "member_since": 1, "raft_id": 1 }))],
    |bytes| _ = decode_named::<StandingResponse>(bytes) => [pack(json!(StandingResponse::default()))],
]);

/// Decodes the input as a request and as a response.
fn call<P: Protocol>(bytes: &[u8]) {
    let _ = decode_named::<P::Request>(bytes).map(|request| P::senders(&request));
    let _ = decode_named::<P::Answer>(bytes);
}

fn join_request(bytes: &[u8]) {
    if let Ok(request) = join::decode::<JoinRequest>(&bytes[..bytes.len().min(join::MAX_REQUEST)]) {
        drop(requested_key(&request.node_csr_pem));
    }
}

fn token(bytes: &[u8]) {
    if let Ok(call) = decode_named::<TokenCall>(bytes) {
        drop(read_with_limit::<Value>(call.body.as_bytes(), MAX_MESSAGE_VALUES));
    }
}

fn join_seed() -> Vec<u8> {
    pack(json!({
        "protocol": 1, "token": { "id": "a", "secret": "b" }, "name": "a", "release": "0.2.0",
        "addresses": [{ "V4": [[192, 0, 2, 1], 1] }], "labels": ["a=b"], "unknown": [{ "a": 1 }],
        "node_csr_pem": shoal_fuzz::pem("CERTIFICATE REQUEST", &signing_request()),
    }))
}

fn blob_header_seed() -> Vec<u8> {
    br#"{"owner":{"namespace":"a","uid":"1"},"blob":{"digest":"a","size":1},"verify":true}"#.to_vec()
}

fn signing_request() -> Vec<u8> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key is generated");
    rcgen::CertificateParams::default().serialize_request(&key).expect("the request is signed").der().to_vec()
}

fn pack(value: Value) -> Vec<u8> {
    rmp_serde::to_vec(&value).expect("JSON is encodable")
}

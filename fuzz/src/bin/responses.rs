//! Response bodies of webhooks, aggregated APIs and OIDC issuers, and backup files.
#![no_main]

use serde_json::{Value, json};
use shoal_api::auth_webhooks::AuthWebhooks;
use shoal_api::credentials::oidc::fuzz::read_keys;
use shoal_api::handlers::aggregation::fuzz::{check_v3, convert, extract_v2};
use shoal_fuzz::split;
use shoal_kube::decode::{Format, Limits, decode};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_model::json_text::{MAX_MESSAGE_VALUES, read_with_limit};
use shoal_plan::aggregation::RemoteApi;
use shoal_policy::conversion::ConversionReview;

/// Separates the frames of a backup.
const SEPARATOR: &[u8] = b"~~~~";

const CONVERSION: &str = r#"{"apiVersion":"apiextensions.k8s.io/v1","kind":"ConversionReview","response":{"uid":"u",
"result":{"status":"Success"},"convertedObjects":[{"apiVersion":"a.example/v2","kind":"A",
"metadata":{"name":"a","labels":{"a":"b"},"annotations":{"a":"b"}},"spec":{"a":[1]}}]}}"#;
const ACCESS: &str = r#"{"status":{"authenticated":true,"reason":"a","error":"b","audiences":[],
"user":{"username":"a","uid":"b","groups":["c"],"extra":{"a":["b"]}}}}"#;
const DISCOVERY: &str = r#"{"resources":[{"name":"a","kind":"A","namespaced":true,"verbs":["get"],"shortNames":["b"]},
{"name":"a/scale","group":"b","version":"v1","kind":"Scale"}]}"#;
const OPENAPI: &str = r##"{"paths":{"/apis/a.example/v1/a":{"parameters":[{"$ref":"#/parameters/a"},{}],
"get":{"responses":{"200":{"schema":{"$ref":"#/definitions/a"}}}}}},"parameters":{"a":{"name":"a"}},
"definitions":{"a":{"type":"object","properties":{"a":{"type":"array","items":{"$ref":"#/definitions/a"}}}}}}"##;
const KEYS: &str = r#"{"keys":[{"kty":"RSA","kid":"a","use":"sig","n":"AQAB","e":"AQAB"},
{"kty":"EC","crv":"P-256","x":"AQAB","y":"AQAB"},{"kty":"OKP","crv":"Ed25519","x":"AQAB"}]}"#;

shoal_fuzz::entry_points!(
    conversion => [CONVERSION],
    access => [ACCESS],
    |bytes| drop(convert(&remote_api(), bytes)) => [DISCOVERY],
    |bytes| drop(extract_v2(&remote_api(), bytes)) => [OPENAPI],
    |bytes| drop(check_v3(&remote_api(), bytes)) => [OPENAPI],
    keys => [KEYS],
    backup => [backup_frames()],
    |bytes| drop(shoal_store::backup::verify(bytes)) => [backup_file(&backup_frames())],
);

fn conversion(bytes: &[u8]) {
    let webhook = json!({ "conversionReviewVersions": ["v1"] });
    let object = json!({ "apiVersion": "a.example/v1", "kind": "A", "metadata": { "name": "a" } });
    let review = ConversionReview::new(&webhook, "u".into(), "a.example/v2".into(), vec![object]);
    for converted in review.expect("the version is supported").read_response(bytes).unwrap_or_default() {
        assert_eq!(converted["metadata"]["name"], "a");
    }
}

fn access(bytes: &[u8]) {
    if let Ok(decoded) = decode(bytes, Format::Json, Limits::REQUEST) {
        AuthWebhooks::fuzz_status(&decoded.value["status"]);
    }
}

fn keys(bytes: &[u8]) {
    let Ok(set) = read_with_limit::<Value>(bytes, MAX_MESSAGE_VALUES) else { return };
    for key in read_keys(&set).iter().take(8) {
        for algorithm in ["RS256", "ES256", "ES384", "EdDSA"] {
            let _ = key.has_signed(algorithm, b"a", &[1; 64]);
        }
    }
}

fn backup(frames: &[u8]) {
    drop(shoal_store::backup::verify(backup_file(frames).as_slice()));
}

/// Adds the lengths and checksums, which a mutation would invalidate.
fn backup_file(mut frames: &[u8]) -> Vec<u8> {
    let mut file = b"SHOALBK1".to_vec();
    while !frames.is_empty() {
        let (frame, rest) = split(frames, SEPARATOR);
        file.extend((frame.len() as u32).to_le_bytes());
        file.extend(crc32fast::hash(frame).to_le_bytes());
        file.extend_from_slice(frame);
        frames = rest;
    }
    file
}

fn backup_frames() -> Vec<u8> {
    let frames = [
        json!({ "Head": { "cluster": "a", "revision": 1, "time": "a", "release": "a", "unknown": [[1]] } }),
        json!({ "Object": { "key": ObjectKey::new(id::PODS, "a", "a"), "value": "{}" } }),
        json!({ "End": { "objects": 1, "sha256": "a" } }),
    ];
    frames.map(|frame| rmp_serde::to_vec(&frame).expect("JSON is encodable")).join(SEPARATOR)
}

fn remote_api() -> RemoteApi {
    let spec = json!({ "group": "a.example", "version": "v1", "service": {} });
    RemoteApi::read(&json!({ "metadata": { "name": "v1.a.example" }, "spec": spec })).expect("the API is remote")
}

//! Long lists: the selector index against a scan, and shapes that are rendered while they are sent.

use super::*;
use crate::credentials::authn::ConnectionOrigin;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_registry::encode::encode;
use shoal_store::{Expect, Op, OpAction, Txn};

const PODS: usize = 700;

/// Writes every `step`th pod with values that depend on the step; later steps delete some.
async fn write(api: &TestApi, step: usize) {
    let store = api.service.registry.store();
    let op = |nth: usize| {
        let (name, value) = (format!("p{nth:04}"), nth / step + step);
        let namespace = ["a", "z"].get(nth % 20).unwrap_or(&"default");
        let labels = if value % 11 == 0 { json!({}) } else { json!({ "app": (value % 13).to_string() }) };
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "namespace": namespace, "labels": labels },
            "spec": { "nodeName": format!("n{}", value % 7), "hostNetwork": value % 2 == 0, "containers": [] },
        });
        let key = ObjectKey::new(id::PODS, namespace, &name);
        let goes = value % 9 == 0 && store.get(&key).is_some();
        let action = if goes { OpAction::Delete } else { encode("pods", &pod).unwrap().into_action() };
        Op { key, expect: Expect::Any, action }
    };
    for ops in (0..PODS).step_by(step).map(op).collect::<Vec<_>>().chunks(Txn::MAX_OPS) {
        store.commit(Txn { ops: ops.to_vec(), fence: None, cause: 0 }).await.unwrap();
    }
}

/// Decodes the list's continue token and removes its time of issue, which differs between two equal lists.
fn without_issue_time(mut list: Value) -> Value {
    use base64::Engine as _;

    if let Some(token) = list["metadata"]["continue"].as_str() {
        let json = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(token).unwrap();
        let mut token: Value = serde_json::from_slice(&json).unwrap();
        token["issued"].take();
        list["metadata"]["continue"] = token;
    }
    list
}

#[tokio::test]
async fn the_index_selects_what_a_scan_does_through_changes_and_compaction() {
    let api = TestApi::start().await;
    let store = api.service.registry.store();
    for (step, compacts) in [(1, false), (3, false), (5, true), (4, false)] {
        write(&api, step).await;
        if compacts {
            store.compact(store.revision()).await.unwrap();
        }
        for query in [
            "pods?labelSelector=app%3D3",
            "pods?labelSelector=!app&limit=10",
            "namespaces/default/pods?labelSelector=app+notin+(1,2)&fieldSelector=spec.nodeName%3Dn1",
            "pods?fieldSelector=spec.nodeName!%3Dn1,metadata.namespace%3Dz",
            "pods?limit=9&fieldSelector=status.phase%3D,status.podIP%3D,spec.schedulerName%3D,spec.hostNetwork%3Dtrue",
        ] {
            let indexed = api.get(&format!("/api/v1/{query}")).await;
            let at = indexed["metadata"]["resourceVersion"].as_str().unwrap();
            assert_eq!(at, store.revision().to_string());
            let scanned = api.get(&format!("/api/v1/{query}&resourceVersion={at}&resourceVersionMatch=Exact")).await;
            let [indexed, scanned] = [indexed, scanned].map(without_issue_time);
            assert!(indexed == scanned && indexed["items"][0].is_object(), "{query} after step {step}");
        }
    }
}

#[tokio::test]
async fn long_tables_and_lists_of_metadata_come_in_parts_and_are_whole() {
    let api = TestApi::start().await;
    write(&api, 1).await;
    for (shape, items) in [("Table", "rows"), ("PartialObjectMetadataList", "items")] {
        let request = Request::get("/api/v1/pods").header(ACCEPT, format!("application/json;as={shape}"));
        let answer = api.raw(request.body(body::empty()).unwrap(), Some(Identity::admin())).await;
        assert_eq!(http_body::Body::size_hint(answer.body()).exact(), None);
        let list = read(answer).await.body;
        assert_eq!((&list["kind"], list[items].as_array().unwrap().len()), (&json!(shape), PODS));
    }
}

#[tokio::test]
async fn large_answers_are_compressed_for_clients_elsewhere_that_ask_for_it() {
    let api = TestApi::start().await;
    let large = json!({ "metadata": { "name": "a" }, "data": { "k": "x".repeat(200_000) } });
    api.ok("POST", "/api/v1/namespaces/default/configmaps", large).await;
    for (path, address, offer, is_compressed) in [
        ("/api/v1/configmaps", [192, 0, 2, 1], "deflate, gzip", true),
        ("/api/v1/configmaps", [192, 0, 2, 1], "br", false),
        ("/api/v1/configmaps", [127, 0, 0, 1], "gzip", false),
        ("/api/v1/namespaces", [192, 0, 2, 1], "gzip", false),
    ] {
        let client = Some(ConnectionOrigin { address: (address, 1).into(), via: None });
        let request = Request::get(path).header("accept-encoding", offer).body(body::empty()).unwrap();
        let answer = api.service.call(request, &Peer { client, ..Peer::local(Identity::admin()) }).await;
        assert_eq!(answer.headers().contains_key("content-encoding"), is_compressed, "{path} {address:?} {offer}");
        if is_compressed {
            let bytes = answer.into_body().collect().await.unwrap().to_bytes();
            let list: Value = serde_json::from_reader(flate2::read::GzDecoder::new(&*bytes)).unwrap();
            assert!(list == api.get(path).await);
        }
    }
}

#[tokio::test]
async fn streaming_list_is_compressed_without_delaying_events() {
    const PATH: &str = "/api/v1/namespaces/default/configmaps";
    let api = TestApi::start().await;
    let client = Some(ConnectionOrigin { address: ([192, 0, 2, 1], 1).into(), via: None });
    let peer = Peer { client, ..Peer::local(Identity::admin()) };
    let request = |query: &str| {
        Request::get(format!("{PATH}?watch=1{query}")).header("accept-encoding", "gzip").body(body::empty()).unwrap()
    };
    assert!(!api.service.call(request(""), &peer).await.headers().contains_key("content-encoding"));
    let response = api.service.call(request("&sendInitialEvents=true&resourceVersionMatch=NotOlderThan"), &peer).await;
    assert_eq!(response.headers()["content-encoding"], "gzip");

    let mut body = response.into_body();
    let mut decoder = flate2::write::GzDecoder::new(Vec::new());
    // Text that barely compresses fills the compressor's output buffer.
    let noise = |size| {
        let states = std::iter::successors(Some(1_u32), |state| Some(state.wrapping_mul(747_796_405).wrapping_add(1)));
        states.take(size).map(|state| char::from(b'a' + state.to_be_bytes()[0] % 26)).collect::<String>()
    };
    for (name, text, max_bytes) in [
        ("a", "x".repeat(100_000), 10_000),
        ("b", "x".to_owned(), 10_000),
        ("c", noise(50_000), 60_000),
        ("d", noise(200_000), 230_000),
        ("e", "x".repeat(100_000), 10_000),
    ] {
        let data = json!({ "k": text });
        api.ok("POST", PATH, json!({ "metadata": { "name": name }, "data": data })).await;
        let mut received = 0;
        while !decoder.get_ref().ends_with(b"\n") {
            let chunk = body.frame().await.unwrap().unwrap().into_data().unwrap();
            received += chunk.len();
            std::io::Write::write_all(&mut decoder, &chunk).unwrap();
            std::io::Write::flush(&mut decoder).unwrap();
        }
        let event: Value = serde_json::from_slice(&std::mem::take(decoder.get_mut())).unwrap();
        assert!(event["object"]["data"] == data && received < max_bytes, "{name}: {received} bytes");
    }
    api.service.stop.cancel();
    std::io::Write::write_all(&mut decoder, &body.collect().await.unwrap().to_bytes()).unwrap();
    assert_eq!(decoder.finish().expect("the checksum is correct"), b"");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_long_selector_selects_the_same_objects_on_the_pool() {
    let api = TestApi::start().await;
    write(&api, 1).await;
    let padding = ",!absent".repeat(200);
    for limit in [0, 40] {
        let path = format!("/api/v1/pods?limit={limit}&labelSelector=app%3D3");
        let (short, long) = (api.get(&path).await, api.get(&format!("{path}{padding}")).await);
        assert!(short["items"] == long["items"] && long["items"][39].is_object(), "limit {limit}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_table_of_large_objects_is_whole_when_rendered_on_the_pool() {
    let api = TestApi::start().await;
    let store = api.service.registry.store();
    for nth in 0..260 {
        let name = format!("c{nth:03}");
        let metadata = json!({ "name": name, "namespace": "large" });
        let map =
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "k": "x".repeat(9000) } });
        let key = ObjectKey::new(id::CONFIG_MAPS, "large", &name);
        let action = encode("configmaps", &map).unwrap().into_action();
        store.commit(Txn::one(Op { key, expect: Expect::Any, action }, 0)).await.unwrap();
    }
    let request = Request::get("/api/v1/namespaces/large/configmaps").header(ACCEPT, "application/json;as=Table");
    let table = read(api.raw(request.body(body::empty()).unwrap(), Some(Identity::admin())).await).await.body;
    assert_eq!((table["rows"].as_array().unwrap().len(), &table["rows"][259]["cells"][0]), (260, &json!("c259")));
}

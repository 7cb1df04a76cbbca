//! Clients that keep a copy of objects stay in step through many changes, the death of the node and compaction.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use http::header::ACCEPT;
use http_body_util::BodyExt as _;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ListParams, Patch, PatchParams};
use kube_runtime::watcher::{self, Event};
use kube_runtime::{WatchStreamExt as _, watcher as informer};
use serde_json::json;

use super::kube_client::connect;
use super::node::Node;

/// Changes where `INFORMER_CHANGES` says nothing; `make soak` has 100,000.
const CHANGES: usize = 6_000;
/// Objects that are changed, and by how many clients.
const OBJECTS: usize = 40;
const WRITERS: usize = 8;
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// What a client has been told of each object, in order: the version, and whether a list said so.
#[derive(Default, Clone)]
struct Seen(Arc<Mutex<BTreeMap<String, Vec<(u64, bool)>>>>);

impl Seen {
    fn note(&self, name: &str, version: &str, listed: bool) {
        if name.starts_with('m') {
            let version = version.parse().expect("a version");
            self.0.lock().expect("a lock").entry(name.to_owned()).or_default().push((version, listed));
        }
    }

    fn has(&self, last: &BTreeMap<String, u64>) -> bool {
        let seen = self.0.lock().expect("a lock");
        let newest = |name| seen.get(name).and_then(|all| all.last()).map(|(version, _)| *version);
        last.iter().all(|(name, version)| newest(name) >= Some(*version))
    }

    /// Nothing twice or backwards, and nothing left out but what a later list stood for.
    fn check(&self, who: &str, written: &BTreeMap<String, Vec<u64>>) {
        for (name, seen) in &*self.0.lock().expect("a lock") {
            for pair in seen.windows(2) {
                let [(before, _), (after, listed)] = pair else { continue };
                assert!(before < after || *listed && before == after, "{who}: {name}: {after} after {before}");
            }
            for version in &written[name] {
                let next = seen.iter().find(|(seen, _)| seen >= version);
                assert!(next.is_some_and(|(seen, listed)| seen == version || *listed), "{who}: {name}: no {version}");
            }
        }
    }
}

#[test]
fn informers_stay_in_step_through_changes_and_a_death() {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut node = Node::start_with("embedded", "[store]\nhistory = \"2s\"\n");
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    let api: Api<ConfigMap> = Api::default_namespaced(runtime.block_on(connect(&node)));
    let done = Arc::new(AtomicUsize::new(0));
    let checked = runtime.spawn(stay_in_step(api, done.clone()));
    wait(|| done.load(SeqCst) >= changes() / 2);
    node.kill_9();
    node.launch();
    runtime.block_on(checked).expect("nothing is skipped or repeated");
}

/// How many changes a test makes.
pub fn changes() -> usize {
    std::env::var("INFORMER_CHANGES").map_or(CHANGES, |text| text.parse().expect("a number"))
}

/// Has three clients follow all changes that others make meanwhile; `done` counts those.
pub async fn stay_in_step(api: Api<ConfigMap>, done: Arc<AtomicUsize>) {
    let clients = [("lists", Seen::default()), ("streamed lists", Seen::default()), ("protobuf", Seen::default())];
    let [(_, lists), (_, streams), (_, raw)] = clients.clone();
    tokio::spawn(informed(api.clone(), watcher::Config::default(), lists));
    tokio::spawn(informed(api.clone(), watcher::Config::default().streaming_lists(), streams));
    tokio::spawn(protobuf(api.clone(), raw));
    let write = |nth| tokio::spawn(write(api.clone(), nth, changes() / WRITERS, done.clone()));
    let written = futures::future::try_join_all((0..WRITERS).map(write)).await.expect("writers");
    let written: BTreeMap<String, Vec<u64>> = written.into_iter().flatten().collect();
    let last = written.iter().map(|(name, all)| (name.clone(), *all.last().expect("a change"))).collect();
    for (who, seen) in clients {
        let began = std::time::Instant::now();
        while !seen.has(&last) {
            assert!(began.elapsed() < Duration::from_mins(2), "{who}: the last changes do not come");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        seen.check(who, &written);
    }
}

/// Waits; panics after minutes.
pub fn wait(until: impl Fn() -> bool) {
    let began = std::time::Instant::now();
    while !until() {
        assert!(began.elapsed() < Duration::from_mins(5), "it does not come");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Changes its own objects in turn, and tells the versions that were answered.
async fn write(api: Api<ConfigMap>, nth: usize, changes: usize, done: Arc<AtomicUsize>) -> BTreeMap<String, Vec<u64>> {
    let mut written: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for change in 0..changes {
        let name = format!("m{}", nth + change % (OBJECTS / WRITERS) * WRITERS);
        let body = json!({ "apiVersion": "v1", "kind": "ConfigMap", "data": { "change": change.to_string() } });
        let how = PatchParams::apply("writer").force();
        let made = loop {
            match api.patch(&name, &how, &Patch::Apply(&body)).await {
                Ok(made) => break made,
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        };
        let version = made.metadata.resource_version.and_then(|text| text.parse().ok()).expect("a version");
        let all = written.entry(name).or_default();
        // An answer that was lost with the node: the same change again changes nothing.
        if all.last() != Some(&version) {
            all.push(version);
        }
        done.fetch_add(1, SeqCst);
    }
    written
}

/// What the informer of the `kube` crate tells.
async fn informed(api: Api<ConfigMap>, config: watcher::Config, seen: Seen) {
    let mut events = informer(api, config).default_backoff().boxed();
    while let Some(event) = events.next().await {
        let (map, listed) = match event {
            Ok(Event::Apply(map)) => (map, false),
            Ok(Event::InitApply(map)) => (map, true),
            _ => continue,
        };
        let metadata = map.metadata;
        seen.note(&metadata.name.unwrap_or_default(), &metadata.resource_version.unwrap_or_default(), listed);
    }
}

/// A client of its own: lists, then reads the watch as protobuf, and goes on from the last version after a cut.
async fn protobuf(api: Api<ConfigMap>, seen: Seen) {
    let client = api.into_client();
    let api: Api<ConfigMap> = Api::default_namespaced(client.clone());
    let mut from = String::new();
    loop {
        if from.is_empty() {
            let Ok(list) = api.list(&ListParams::default()).await else { continue };
            for map in list.items {
                let metadata = map.metadata;
                seen.note(&metadata.name.unwrap_or_default(), &metadata.resource_version.unwrap_or_default(), true);
            }
            from = list.metadata.resource_version.expect("a version");
        }
        let request = http::Request::get(format!("{MAPS}?watch=1&resourceVersion={from}"))
            .header(ACCEPT, "application/vnd.kubernetes.protobuf;stream=watch")
            .body(kube::client::Body::empty())
            .expect("a request");
        match client.send(request).await {
            Ok(answer) if answer.status() == 200 => follow(answer.into_body(), &seen, &mut from).await,
            Ok(answer) if answer.status() == 410 => from.clear(),
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

async fn follow(body: kube::client::Body, seen: &Seen, from: &mut String) {
    let (mut chunks, mut buffer) = (body.into_data_stream(), Vec::new());
    while let Ok(Some(chunk)) = chunks.try_next().await {
        buffer.extend_from_slice(&chunk);
        while let Some((length, rest)) = buffer.split_first_chunk::<4>() {
            let length = u32::from_be_bytes(*length) as usize;
            let Some(event) = rest.get(..length) else { break };
            if field(event, 1) == b"ERROR" {
                return from.clear();
            }
            let envelope = field(field(event, 2), 1).strip_prefix(b"k8s\0").expect("an envelope");
            let metadata = field(field(envelope, 2), 1);
            let text = |number| String::from_utf8_lossy(field(metadata, number)).into_owned();
            *from = text(6);
            seen.note(&text(1), from, false);
            buffer.drain(..length + 4);
        }
    }
}

/// A field of a protobuf message that has a length; empty where it is not there.
fn field(mut message: &[u8], wanted: u64) -> &[u8] {
    let number = |message: &mut &[u8]| {
        let mut value = 0;
        for shift in (0..).step_by(7) {
            let (byte, rest) = message.split_first().expect("a number");
            (value, *message) = (value | u64::from(byte & 0x7f) << shift, rest);
            if byte & 0x80 == 0 {
                break;
            }
        }
        value
    };
    while !message.is_empty() {
        let tag = number(&mut message);
        let value = number(&mut message);
        if tag & 7 == 2 {
            let (field, rest) = message.split_at(usize::try_from(value).expect("a length"));
            if tag >> 3 == wanted {
                return field;
            }
            message = rest;
        }
    }
    &[]
}

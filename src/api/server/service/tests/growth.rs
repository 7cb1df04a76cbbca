//! The work of a request grows linearly with every list and map of every kind.
//!
//! Work is the CPU time of the test's thread, which other processes do not add to. It is compared
//! only with itself and with a plain copy of the same body, never with a fixed time. A result
//! above the limit is measured again, and the minimum counts.
//!
//! `SHOAL_GROWTH_ITEMS` sets the smaller size. `scripts/soak growth` uses a larger one, which also
//! finds quadratic loops with a small constant.

mod objects;

use std::collections::BTreeSet;
use std::hint::black_box;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use self::objects::{FieldPath, Schemas};
use super::TestApi;
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::{Resource, Verb};
use shoal_registry::encode::encode;
use shoal_store::{Expect, Op, OpAction, Txn};

/// How much more work ten times as many items may cost.
const MAX_GROWTH: f64 = 12.0;
const MAX_MEASUREMENTS: usize = 12;
const NAME: &str = "grown";

fn items() -> usize {
    std::env::var("SHOAL_GROWTH_ITEMS").map_or(50, |items| items.parse().unwrap())
}

fn thread_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap().into()
}

/// The least CPU time seen so far for the requests with an object, and for copying that object.
#[derive(Clone, Copy)]
struct Work {
    requests: Duration,
    copy: Duration,
}

impl Work {
    const UNKNOWN: Self = Self { requests: Duration::MAX, copy: Duration::MAX };

    fn min(self, other: Self) -> Self {
        Self { requests: self.requests.min(other.requests), copy: self.copy.min(other.copy) }
    }

    /// The growth from `small` to `self`. Caches and sorted maps make even a copy grow more than
    /// tenfold; that excess is not counted.
    fn growth(self, small: Self) -> f64 {
        let excess = (self.copy.div_duration_f64(small.copy) / 10.0).max(1.0);
        self.requests.div_duration_f64(small.requests) / excess
    }
}

fn collection_path(resource: &Resource) -> String {
    let root = if resource.id.group.is_empty() { "/api" } else { "/apis" };
    let namespace = if resource.namespaced { "/namespaces/default" } else { "" };
    format!("{root}/{}{namespace}/{}", resource.api_version(), resource.id.plural)
}

/// Writes to the store directly, so that updates are measured for invalid objects too.
async fn store(api: &TestApi, resource: &Resource, object: Option<&Value>) {
    let key = resource.key(if resource.namespaced { "default" } else { "" }, NAME);
    let action = object.map_or(OpAction::Delete, |object| encode(&key.resource, object).unwrap().into_action());
    let write = Txn::one(Op { key, expect: Expect::Any, action }, 0);
    api.service.registry.store_of(resource).commit(write).await.unwrap();
}

/// Sends `object` with each verb as a dry run, and reads it as a table.
async fn measure(api: &TestApi, resource: &Resource, object: &Value) -> Work {
    let (collection, body) = (collection_path(resource), bytes::Bytes::from(object.to_string()));
    let send = async |method: &str, suffix: &str, content_type: &str| {
        let path = format!("{collection}{suffix}?dryRun=All&fieldManager=test");
        let reply = api.with(method, &path, &[("content-type", content_type)], body.clone()).await;
        // As in Kubernetes, an applied list item that lacks its keys gets 500.
        let is_processed = reply.code < 500 && reply.code != 429 || reply.text.contains("failed to create typed patch");
        assert!(is_processed, "{method} {path}: {:.300}", reply.text);
    };
    let start = thread_time();
    black_box(serde_json::from_slice::<Value>(&body).unwrap().to_string());
    let copy = thread_time().saturating_sub(start);

    let start = thread_time();
    send("POST", "", "application/json").await;
    let mut requests = thread_time().saturating_sub(start);
    if resource.stored_as.is_none() && resource.verbs.contains(&Verb::Update) {
        let mut stored = object.clone();
        stored["metadata"]["uid"] = json!("7d1c1a3e-0000-4000-8000-000000000001");
        stored["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
        store(api, resource, Some(&stored)).await;
        let start = thread_time();
        let name = format!("/{NAME}");
        send("PUT", &name, "application/json").await;
        send("PATCH", &name, "application/strategic-merge-patch+json").await;
        send("PATCH", &name, "application/apply-patch+yaml").await;
        if object.get("status").is_some() && resource.subresource("status").is_some() {
            send("PUT", &format!("{name}/status"), "application/json").await;
        }
        api.table(&format!("{collection}{name}")).await;
        requests += thread_time().saturating_sub(start);
        store(api, resource, None).await;
    }
    Work { requests, copy }
}

/// The growth of the work if each of `paths` has ten times `size` items instead of `size`.
async fn growth(api: &TestApi, schemas: &Schemas, resource: &Resource, paths: &[FieldPath], size: usize) -> f64 {
    let object = |size: usize| {
        let mut object = schemas.object(resource.type_name, paths, size);
        object["apiVersion"] = json!(resource.api_version());
        object["kind"] = json!(resource.kind);
        object["metadata"]["name"] = json!(NAME);
        if resource.namespaced {
            object["metadata"]["namespace"] = json!("default");
        }
        object
    };
    let (small_object, large_object) = (object(size), object(size * 10));
    let (mut small, mut large) = (Work::UNKNOWN, Work::UNKNOWN);
    for attempt in 0..MAX_MEASUREMENTS {
        small = small.min(measure(api, resource, &small_object).await);
        large = large.min(measure(api, resource, &large_object).await);
        // Noise does not triple a minimum of three.
        if large.growth(small) <= MAX_GROWTH || attempt >= 2 && large.growth(small) > 3.0 * MAX_GROWTH {
            break;
        }
    }
    large.growth(small)
}

async fn start() -> (TestApi, Schemas) {
    let api = TestApi::start().await;
    let schemas = Schemas(api.get("/openapi/v2").await["definitions"].take());
    (api, schemas)
}

fn kinds() -> impl Iterator<Item = &'static Resource> {
    let all = Catalog::built_in().resources().iter().map(|resource| &**resource);
    all.filter(|resource| resource.verbs.contains(&Verb::Create))
}

#[tokio::test]
async fn each_list_and_map_costs_linear_work() {
    let (api, schemas) = start().await;
    let (mut visited, mut measured, mut faults) = (BTreeSet::new(), 0, Vec::new());
    // Pods come first, so that the types of a pod template are measured in a pod.
    let (pods, others): (Vec<_>, Vec<_>) = kinds().partition(|resource| resource.kind == "Pod");
    for resource in pods.into_iter().chain(others) {
        for path in schemas.collections(resource.type_name, &mut visited) {
            let growth = growth(&api, &schemas, resource, std::slice::from_ref(&path), items()).await;
            measured += 1;
            if growth > MAX_GROWTH {
                faults.push(format!("{} {}: {growth:.1} times the work", resource.kind, path.join(".")));
            }
        }
    }
    assert!(measured > 300, "only {measured} lists and maps were found");
    assert!(faults.is_empty(), "ten times the items cost:\n{}", faults.join("\n"));
}

/// Finds work that is the product of two lists, such as volumes and their mounts.
#[tokio::test]
async fn all_lists_and_maps_of_a_kind_together_cost_linear_work() {
    let (api, schemas) = start().await;
    let mut faults = Vec::new();
    for resource in kinds() {
        // The metadata is the same in every kind.
        let mut paths = schemas.collections(resource.type_name, &mut BTreeSet::new());
        paths.retain(|path| !path.iter().any(|field| field == "metadata"));
        if paths.len() < 2 {
            continue;
        }
        let size = (items() * 2 / paths.len()).max(1);
        let growth = growth(&api, &schemas, resource, &paths, size).await;
        if growth > MAX_GROWTH {
            faults.push(format!("{}: {growth:.1} times the work", resource.kind));
        }
    }
    assert!(faults.is_empty(), "ten times the items cost:\n{}", faults.join("\n"));
}

//! The end of tokens, token Secrets, and the storage of the signing keys.

use std::io::Cursor;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::TryStreamExt as _;
use serde_json::{Value, json};

use super::{ISSUER, ServiceAccountTokens};
use crate::server::service::tests::{TestApi, pod};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_registry::Caller;
use shoal_registry::backup::plan::RestorePlan;
use shoal_registry::backup::restore::{apply, apply_unannounced, begin, finish};
use shoal_registry::backup::{Batch, RestoreWrite};
use shoal_registry::encode::encode;
use shoal_registry::identity::Identity;
use shoal_registry::token_keys::{record_key, secret_key};
use shoal_store::backup::{Head, chunks};
use shoal_store::{Expect, Op, OpAction, Txn};

const CORE: &str = "/api/v1/namespaces/default";
const TOKEN: &str = "/api/v1/namespaces/default/serviceaccounts/default/token";

async fn issue(api: &TestApi, spec: Value) -> String {
    api.ok("POST", TOKEN, json!({ "spec": spec })).await["status"]["token"].as_str().unwrap().to_owned()
}

/// Verifies a token without any cached key or signature, as another node would.
async fn is_valid(api: &TestApi, token: &str) -> bool {
    ServiceAccountTokens::new(api.service.registry.clone()).judge(token, &[ISSUER.to_owned()]).await.is_ok()
}

fn stored(api: &TestApi, key: &ObjectKey) -> Option<Value> {
    api.service.registry.store().get(key).map(|record| serde_json::from_slice(&record.value).unwrap())
}

async fn write(api: &TestApi, key: ObjectKey, object: Option<&Value>) {
    let action = object.map_or(OpAction::Delete, |object| encode(&key.resource, object).unwrap().into_action());
    api.service.registry.store().commit(Txn::one(Op { key, expect: Expect::Any, action }, 0)).await.unwrap();
}

/// The keys of `api` as the Secret of an older release.
fn as_secret(api: &TestApi) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": "shoal.dev/token-keys",
        "metadata": { "name": "shoal-token-keys", "namespace": "kube-system", "uid": "1" },
        "data": stored(api, &record_key()).unwrap()["data"],
    })
}

async fn move_keys_to_secret(api: &TestApi) {
    write(api, secret_key(), Some(&as_secret(api))).await;
    write(api, record_key(), None).await;
}

async fn back_up(api: &TestApi, cluster: &str) -> Vec<u8> {
    let store = api.service.registry.store().clone();
    let time = api.service.registry.world().clock.now().rfc3339();
    let head = Head { cluster: cluster.into(), revision: store.revision().0, time, release: "r".into() };
    chunks(store, &head).try_collect::<Vec<_>>().await.unwrap().concat()
}

/// Restores `backup` into the cluster named `own`, and returns the number of notes.
async fn restore(api: &TestApi, backup: &[u8]) -> usize {
    let registry = &api.service.registry;
    let admin = Caller::new(Identity::admin(), 0);
    let run = begin(registry, &admin).await.unwrap().id;
    let plan = RestorePlan::new(&mut Cursor::new(backup), &mut Cursor::new(back_up(api, "own").await)).unwrap();
    assert!(plan.changes.iter().all(|(_, key)| *key != record_key() && *key != secret_key()));
    let notes = plan.notes.len();
    let mut batches = plan.batches(Cursor::new(backup));
    while let Some(batch) = batches.next_batch().unwrap() {
        apply(registry, &admin, run, &batch).await.unwrap();
    }
    finish(registry, &admin, run).await.unwrap();
    notes
}

#[tokio::test]
async fn token_ends_a_minute_after_the_deletion_of_an_object_that_a_finalizer_holds() {
    let api = TestApi::start().await;
    api.ok("POST", &format!("{CORE}/pods"), pod("held")).await;
    for collection in [&format!("{CORE}/secrets"), "/api/v1/nodes"] {
        api.ok("POST", collection, json!({ "metadata": { "name": "held" } })).await;
    }
    let bound = |kind: &str| json!({ "boundObjectRef": { "apiVersion": "v1", "kind": kind, "name": "held" } });
    for (path, spec) in [
        (format!("{CORE}/pods/held"), bound("Pod")),
        (format!("{CORE}/secrets/held"), bound("Secret")),
        ("/api/v1/nodes/held".to_owned(), bound("Node")),
        (format!("{CORE}/serviceaccounts/default"), json!({})),
    ] {
        api.set_time(0);
        let token = issue(&api, spec.clone()).await;
        let finalizer = json!({ "metadata": { "finalizers": ["example.com/hold"] } });
        assert_eq!(api.patch(&path, "merge-patch", finalizer).await.code, 200);
        api.ok("DELETE", &format!("{path}?gracePeriodSeconds=0"), Value::Null).await;
        for (seconds, expected, code) in [(60, true, 201), (61, false, 403)] {
            api.set_time(seconds);
            assert_eq!(is_valid(&api, &token).await, expected, "{path} at {seconds} s");
            assert_eq!(api.send("POST", TOKEN, json!({ "spec": spec })).await.code, code, "{path} at {seconds} s");
        }
    }
}

#[tokio::test]
async fn token_secret_keeps_its_owner_and_is_deleted_with_its_account() {
    let api = TestApi::start().await;
    let root = json!({ "metadata": { "name": "kube-root-ca.crt" }, "data": { "ca.crt": "PEM" } });
    let owner = api.ok("POST", &format!("{CORE}/configmaps"), root).await;
    let owners = json!([{ "apiVersion": "v1", "kind": "ConfigMap", "name": "kube-root-ca.crt", "uid": owner["metadata"]["uid"] }]);
    let annotations = json!({ "kubernetes.io/service-account.name": "default" });
    let metadata = json!({ "name": "owned", "annotations": annotations, "ownerReferences": owners });
    let secret = json!({ "metadata": metadata, "type": "kubernetes.io/service-account-token" });
    api.ok("POST", &format!("{CORE}/secrets"), secret).await;
    let key = ObjectKey::new(id::SECRETS, "default", "owned");
    let tokens = &api.service.tokens;
    tokens.fill(&api.service.registry.store().get(&key).unwrap()).await.unwrap();
    assert!(!tokens.take_account_change());
    let filled = stored(&api, &key).unwrap();
    assert_eq!(filled["metadata"]["ownerReferences"], owners);
    let token = STANDARD.decode(filled["data"]["token"].as_str().unwrap()).unwrap();
    assert!(is_valid(&api, &String::from_utf8(token).unwrap()).await);
    api.ok("DELETE", &format!("{CORE}/serviceaccounts/default"), Value::Null).await;
    assert_eq!([(); 2].map(|()| tokens.take_account_change()), [true, false]);
    tokens.fill(&api.service.registry.store().get(&key).unwrap()).await.unwrap();
    assert_eq!(stored(&api, &key), None);
}

#[tokio::test]
async fn signing_keys_are_no_api_resource() {
    let api = TestApi::start().await;
    issue(&api, json!({})).await;
    assert!(stored(&api, &record_key()).is_some());
    assert_eq!(api.get("/api/v1/secrets").await["items"], json!([]));
    for path in ["token-keys", "token-keys?watch=1", "token-keys/service-accounts"] {
        assert_eq!(api.send("GET", &format!("/api/v1/{path}"), Value::Null).await.code, 404, "{path}");
    }
    api.ok("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "kube-system" } })).await;
    let created = api.send("POST", "/api/v1/namespaces/kube-system/secrets", as_secret(&api)).await;
    assert_eq!(created.code, 403, "the name stays reserved");
    let audience = shoal_plan::cluster::worker_scope::audience(&record_key(), b"{}");
    assert_eq!((audience.shared, audience.node), (None, None));
}

#[tokio::test]
async fn signing_keys_migrate_once_and_a_later_secret_is_ignored() {
    let (api, other) = (TestApi::start().await, TestApi::start().await);
    let (token, forged) = (issue(&api, json!({})).await, issue(&other, json!({})).await);
    assert!(!is_valid(&api, &forged).await);
    let data = as_secret(&api)["data"].clone();
    move_keys_to_secret(&api).await;
    // An older release that restores a newer backup copies its record.
    write(&api, record_key(), stored(&other, &record_key()).as_ref()).await;
    assert!(is_valid(&api, &token).await && !is_valid(&api, &forged).await);

    let store = api.service.registry.store();
    let before = store.revision();
    for _ in 0..2 {
        api.service.tokens.keep_keys().await.unwrap();
        assert_eq!(store.revision().0, before.0 + 1, "the migration is one transaction");
    }
    assert_eq!((stored(&api, &secret_key()), &stored(&api, &record_key()).unwrap()["data"]), (None, &data));

    write(&api, secret_key(), Some(&as_secret(&other))).await;
    api.service.tokens.keep_keys().await.unwrap();
    assert!(is_valid(&api, &token).await && !is_valid(&api, &forged).await);
    assert_eq!(stored(&api, &record_key()).unwrap()["data"], data);
}

#[tokio::test]
async fn restore_adds_only_the_signing_keys_of_the_same_cluster() {
    for is_older_release in [true, false] {
        let (lost, api) = (TestApi::start().await, TestApi::start().await);
        let (saved, current) = (issue(&lost, json!({})).await, issue(&api, json!({})).await);
        if is_older_release {
            move_keys_to_secret(&lost).await;
        }
        assert_eq!(restore(&api, &back_up(&lost, "other").await).await, 0);
        assert!(!is_valid(&api, &saved).await && is_valid(&api, &current).await);
        for notes in [1, 0] {
            assert_eq!(restore(&api, &back_up(&lost, "own").await).await, notes);
            assert!(is_valid(&api, &saved).await && is_valid(&api, &current).await);
        }
        assert_eq!(stored(&api, &secret_key()), None);
    }
}

#[tokio::test]
async fn restore_of_an_older_client_leaves_the_signing_keys() {
    let api = TestApi::start().await;
    let token = issue(&api, json!({})).await;
    for value in [None, Some(r#"{"metadata":{"name":"service-accounts"}}"#.into())] {
        let batch = Batch(vec![RestoreWrite { key: record_key(), value }]);
        apply_unannounced(&api.service.registry, &Caller::new(Identity::admin(), 0), &batch).await.unwrap();
        assert!(is_valid(&api, &token).await);
    }
}

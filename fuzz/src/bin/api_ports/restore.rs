//! Restore batches. They are committed to a separate store, which is emptied after each input.

use std::sync::{Arc, LazyLock};

use serde_json::{Value, json};
use shoal_api::handlers::backup::{RestoreStep, serve_restore};
use shoal_api::request::body;
use shoal_api::request::incoming::Incoming;
use shoal_api::server::service::Service;
use shoal_fuzz::block_on;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Scope};
use shoal_registry::Caller;
use shoal_registry::backup::restore::{begin, begin_namespace};
use shoal_registry::backup::{Batch, RestoreWrite};
use shoal_registry::identity::Identity;
use shoal_store::{Expect, Op, OpAction, Txn};

use crate::backends::EchoNode;
use crate::fixture::{pod, put};
use crate::server;

/// Applies a batch in a restore of `namespace`, or of the whole cluster.
pub fn apply(namespace: Option<&str>, bytes: &[u8]) -> Result<Value, String> {
    static SERVICE: LazyLock<Arc<Service>> = LazyLock::new(|| block_on(server::start("restore", Arc::new(EchoNode))).0);
    let registry = &SERVICE.registry;
    let incoming = Incoming {
        method: http::Method::POST,
        path: String::new(),
        raw_query: String::new(),
        query: Default::default(),
        headers: Default::default(),
        body: body::full(bytes.to_vec()),
        caller: Caller::new(Identity::admin(), 0),
        audit: Default::default(),
        peer: Default::default(),
        upgrade: None,
    };
    block_on(async {
        let store = registry.store();
        put(store, id::PODS, pod()).await;
        let started = match namespace {
            Some(namespace) => begin_namespace(registry, &incoming.caller, namespace).await,
            None => begin(registry, &incoming.caller).await,
        };
        let step = RestoreStep::Batch(started.expect("the restore begins").id);
        let result = serve_restore(registry, step, incoming).await;
        for record in store.list(&Scope::ALL, None, None, 0).expect("the store is readable").records {
            let delete = Op { key: record.key.clone(), expect: Expect::Any, action: OpAction::Delete };
            store.commit(Txn::one(delete, 0)).await.expect("the store is writable");
        }
        result.map_err(|status| status.message)
    })
}

/// A batch with an existing pod, a new object and a deletion.
pub fn seed() -> Vec<u8> {
    let map = json!({ "metadata": { "name": "a", "namespace": "a" }, "data": { "a": "b" } });
    let objects = [(id::PODS, Some(pod())), (id::CONFIG_MAPS, Some(map)), (id::SECRETS, None)];
    let writes = objects.map(|(resource, object)| RestoreWrite {
        key: ObjectKey::new(resource, "a", "a"),
        value: object.map(|object| object.to_string().into()),
    });
    rmp_serde::to_vec(&Batch(writes.to_vec())).expect("the batch is encodable")
}

/// Panics unless the seed is committed.
pub fn check_seed() {
    for namespace in [None, Some("a")] {
        let response = apply(namespace, &seed()).expect("the batch is valid");
        assert!(response["revision"].is_u64(), "{response}");
    }
}

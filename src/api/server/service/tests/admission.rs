//! Tests of the chain: who is asked about what, and what of it the others see.

use async_trait::async_trait;
use serde_json::{Value, json};

use crate::server::service::tests::TestApi;
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_registry::admission::*;
use shoal_registry::identity::Identity;
use shoal_store::Op;
use shoal_world::entropy::SeededEntropy;

/// Writes down what it sees in the object, and adds its own name.
struct Signs {
    name: &'static str,
    is_external: bool,
    matcher: Matcher,
}

#[async_trait]
impl Admission for Signs {
    fn name(&self) -> &'static str {
        self.name
    }

    fn matcher(&self) -> Matcher {
        self.matcher
    }

    fn is_external(&self) -> bool {
        self.is_external
    }

    async fn admit(&self, _: &Attempt<'_>, object: &mut Value) -> Result<(), Status> {
        let seen: Vec<String> = object.as_object().unwrap().keys().filter(|key| *key != self.name).cloned().collect();
        object[self.name] = seen.into();
        Ok(())
    }

    async fn validate(&self, _: &Attempt<'_>, object: &Value) -> Result<Vec<Op>, Status> {
        match object.get("refused") {
            Some(_) => Err(Status::new(Reason::Forbidden, self.name)),
            None => Ok(Vec::new()),
        }
    }
}

fn signs(name: &'static str, is_external: bool, matcher: Matcher) -> Box<dyn Admission> {
    Box::new(Signs { name, is_external, matcher })
}

async fn admitted(plugins: Vec<Box<dyn Admission>>, operation: Operation, mut object: Value) -> Result<Value, Status> {
    let api = TestApi::start().await;
    let catalog = Catalog::built_in();
    let attempt = Attempt {
        identity: &Identity::admin(),
        operation,
        resource: catalog.by_id(id::PODS).unwrap(),
        subresource: None,
        namespace: "default",
        old: None,
        store: api.service.registry.store(),
        entropy: &SeededEntropy::new(1),
    };
    let chain = AdmissionChain(plugins);
    chain.admit(&attempt, &mut object).await?;
    chain.validate(&attempt, &object).await?;
    Ok(object)
}

#[tokio::test]
async fn a_plugin_sees_what_an_external_one_after_it_has_changed() {
    let plugins = |is_external| {
        vec![signs("a", false, Matcher::ALL), signs("b", is_external, Matcher::ALL), signs("c", false, Matcher::ALL)]
    };
    let once = admitted(plugins(false), Operation::Create, json!({})).await.unwrap();
    assert_eq!(once, json!({ "a": [], "b": ["a"], "c": ["a", "b"] }));
    let again = admitted(plugins(true), Operation::Create, json!({})).await.unwrap();
    assert_eq!(again, json!({ "a": ["b", "c"], "b": ["a"], "c": ["a", "b"] }));
}

#[tokio::test]
async fn plugins_are_asked_about_their_writes_only() {
    let nodes = Matcher { resources: &[id::NODES], ..Matcher::ALL };
    let plugins =
        || vec![signs("a", false, Matcher::NEW_PODS), signs("b", false, nodes), signs("c", false, Matcher::ALL)];
    let created = admitted(plugins(), Operation::Create, json!({})).await.unwrap();
    assert_eq!(created, json!({ "a": [], "c": ["a"] }));
    let deleted = admitted(plugins(), Operation::Delete, json!({})).await.unwrap();
    assert_eq!(deleted, json!({ "c": [] }));
    let refused = admitted(plugins(), Operation::Delete, json!({ "refused": true })).await.unwrap_err();
    assert_eq!(refused.message, "c", "the second phase decides, too");
}

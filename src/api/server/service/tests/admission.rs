//! The admission chain and the projection of plugin configuration.

mod plugins;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use serde_json::{Value, json};

use super::{TestApi, config_map, pod};
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::ResourceId;
use shoal_plan::cluster::failure_policy::FailurePolicy;
use shoal_registry::admission::{
    Admission, AdmissionChain, AdmissionRequest, ConfigProjection, Operation, Reinvocation, RequestOptions,
    ServiceAddresses, Warnings, standard,
};
use shoal_registry::identity::Identity;
use shoal_world::entropy::SeededEntropy;

/// Records the other fields of the object under its own name.
struct Signs {
    name: &'static str,
    is_external: bool,
    resource: ResourceId,
}

#[async_trait]
impl Admission for Signs {
    fn name(&self) -> &'static str {
        self.name
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.resource.id == self.resource
    }

    fn is_external(&self) -> bool {
        self.is_external
    }

    async fn mutate(
        &self,
        _: &AdmissionRequest<'_>,
        object: &mut Value,
        pass: &mut Reinvocation,
    ) -> Result<(), Status> {
        if !(self.is_external && pass.is_second_pass()) {
            let fields = object.as_object().unwrap().keys();
            object[self.name] = fields.filter(|field| *field != self.name).cloned().collect();
        }
        Ok(())
    }

    async fn validate(&self, _: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        object.get("refused").map_or(Ok(()), |_| Err(Status::new(Reason::Forbidden, self.name)))
    }
}

/// Adds a container on every call, named after the number of calls for this request.
struct InjectsSidecar;

#[derive(Default)]
struct Calls(usize);

#[async_trait]
impl Admission for InjectsSidecar {
    fn name(&self) -> &'static str {
        "InjectsSidecar"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates(id::PODS)
    }

    fn is_external(&self) -> bool {
        true
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        pod: &mut Value,
        pass: &mut Reinvocation,
    ) -> Result<(), Status> {
        let call = pass.with_state(|calls: &mut Calls| {
            calls.0 += 1;
            calls.0
        });
        request.warnings.add("injected");
        pod["spec"]["containers"].as_array_mut().unwrap().push(json!({ "name": format!("sidecar-{call}") }));
        Ok(())
    }
}

fn signs(name: &'static str, is_external: bool, resource: ResourceId) -> Signs {
    Signs { name, is_external, resource }
}

/// Admits `object` as a new pod. Returns it with the warnings and the number of times that it was normalized.
async fn admit(
    api: &TestApi,
    chain: &AdmissionChain,
    mut object: Value,
) -> Result<(Value, Vec<String>, usize), Status> {
    let catalog = Catalog::built_in();
    let warnings = Warnings::default();
    let request = AdmissionRequest {
        cause: 0,
        identity: &Identity::admin(),
        operation: Operation::Create,
        resource: catalog.by_id(id::PODS).unwrap(),
        subresource: None,
        namespace: "default",
        name: "p",
        old: None,
        is_detached: false,
        dry_run: false,
        options: RequestOptions::None,
        clock: &*api.clock,
        webhook_calls: &shoal_registry::WebhookCalls::default(),
        catalog: &api.catalog,
        conversions: api.service.registry.conversions(),
        metrics: api.service.registry.admission_metrics(),
        webhook_client: api.service.registry.webhook_client(),
        warnings: &warnings,
        audit: &shoal_registry::AuditAnnotations::default(),
        store: api.service.registry.store(),
        entropy: &SeededEntropy::new(1),
    };
    let eviction = AdmissionRequest { subresource: Some("eviction"), ..request };
    assert_eq!([request.kind(), eviction.kind()], [("v1".to_owned(), "Pod"), ("policy/v1".to_owned(), "Eviction")]);
    let normalized = AtomicUsize::new(0);
    let normalize = |_: &mut Value, _| {
        normalized.fetch_add(1, Ordering::Relaxed);
        Ok(())
    };
    let is_changed = chain.admit(&request, &mut object, &normalize).await?;
    assert_eq!(is_changed, chain.has_external(&request));
    Ok((object, warnings.into_vec(), normalized.into_inner()))
}

#[tokio::test]
async fn chain_reinvokes_plugins_only_after_an_external_change() {
    let api = TestApi::start().await;
    let chain = |is_external| {
        let first = AdmissionChain::default().with_plugin(signs("a", false, id::PODS));
        first.with_plugin(signs("b", is_external, id::PODS)).with_plugin(signs("c", false, id::PODS))
    };
    let (once, _, normalized) = admit(&api, &chain(false), json!({})).await.unwrap();
    assert_eq!((once, normalized), (json!({ "a": [], "b": ["a"], "c": ["a", "b"] }), 0));
    let (twice, _, normalized) = admit(&api, &chain(true), json!({})).await.unwrap();
    assert_eq!((twice, normalized), (json!({ "a": ["b", "c"], "b": ["a"], "c": ["a", "b"] }), 1));
}

#[tokio::test]
async fn chain_calls_only_matching_plugins_in_both_phases() {
    let api = TestApi::start().await;
    let chain =
        AdmissionChain::default().with_plugin(signs("a", true, id::NODES)).with_plugin(signs("b", false, id::PODS));
    assert_eq!(admit(&api, &chain, json!({})).await.unwrap().0, json!({ "b": [] }));
    assert_eq!(admit(&api, &chain, json!({ "refused": true })).await.unwrap_err().message, "b");
}

#[tokio::test]
async fn injected_container_gets_the_token_and_default_limits() {
    let api = TestApi::start().await;
    let limits = json!([{ "type": "Container", "default": { "cpu": "1" } }]);
    let range = json!({ "metadata": { "name": "r" }, "spec": { "limits": limits } });
    api.ok("POST", "/api/v1/namespaces/default/limitranges", range).await;
    let chain =
        standard(ServiceAddresses::default(), FailurePolicy::default(), Arc::default()).with_plugin(InjectsSidecar);
    // The second request starts with new state.
    for _ in 0..2 {
        let (pod, warnings, _) = admit(&api, &chain, pod("p")).await.unwrap();
        let containers = pod["spec"]["containers"].as_array().unwrap();
        let names: Vec<_> = containers.iter().map(|container| container["name"].as_str().unwrap()).collect();
        assert_eq!(names, ["c", "sidecar-1", "sidecar-2"]);
        assert_eq!(containers[1]["resources"]["limits"]["cpu"], "1");
        assert_eq!(containers[1]["volumeMounts"][0]["name"], pod["spec"]["volumes"][0]["name"]);
        assert_eq!(pod["spec"]["volumes"].as_array().unwrap().len(), 1);
        assert_eq!(pod["spec"]["tolerations"].as_array().unwrap().len(), 2);
        assert_eq!(warnings, ["injected"]);
    }
}

#[tokio::test]
async fn projection_compiles_each_version_once_and_is_never_stale() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    let api = TestApi::start().await;
    let compilations = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&compilations);
    let projection = ConfigProjection::new(id::CONFIG_MAPS, move |map: Value| {
        counter.fetch_add(1, Ordering::Relaxed);
        map["data"]["k"].as_str().filter(|value| *value != "ignored").map(str::to_owned)
    });
    let read = || {
        let objects = projection.get(api.service.registry.store(), "default").unwrap();
        let all: Vec<String> = objects.iter().map(|(name, value)| format!("{name}={value}")).collect();
        (all.join(" "), compilations.load(Ordering::Relaxed))
    };
    assert_eq!(read(), (String::new(), 0));
    for (name, value) in [("a", "1"), ("b", "2"), ("c", "ignored")] {
        api.ok("POST", MAPS, config_map(name, value)).await;
    }
    assert_eq!(read(), ("a=1 b=2".into(), 3));
    api.ok("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "other" } })).await;
    api.ok("POST", "/api/v1/namespaces/other/configmaps", config_map("a", "9")).await;
    assert_eq!(read(), ("a=1 b=2".into(), 3));
    api.ok("PUT", &format!("{MAPS}/b"), config_map("b", "3")).await;
    assert_eq!(read(), ("a=1 b=3".into(), 4));
    api.ok("DELETE", &format!("{MAPS}/a"), Value::Null).await;
    api.ok("POST", MAPS, config_map("a", "4")).await;
    assert_eq!(read(), ("a=4 b=3".into(), 5));
    api.ok("DELETE", &format!("{MAPS}/b"), Value::Null).await;
    assert_eq!(read(), ("a=4".into(), 5));
    api.ok("DELETE", MAPS, Value::Null).await;
    assert_eq!(read(), (String::new(), 5));
}

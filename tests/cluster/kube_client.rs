//! The `kube` crate does what kubectl does.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kube::api::{Api, AttachParams, DeleteParams, ListParams, Patch, PatchParams, PostParams, WatchEvent, WatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Resource as _, ResourceExt as _};
use kube_runtime::controller::{Action, Controller};
use kube_runtime::watcher;
use tokio::io::AsyncReadExt;

use super::node::{Node, web};

#[test]
fn the_kube_crate_applies_watches_execs_and_deletes() {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let node = Node::start("embedded");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = connect(&node).await;
        config_maps(Api::default_namespaced(client.clone())).await;
        deployment(client.clone(), &node).await;
        // Last, because the scheduler must be running: a pod that it finds at its start has no cause.
        causes(&client, &node).await;
    });
}

#[test]
fn a_controller_of_the_kube_crate_keeps_what_it_owns_by_server_side_apply() {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let node = Node::start("hollow");
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = connect(&node).await;
        let (maps, secrets) = (Api::default_namespaced(client.clone()), Api::<Secret>::default_namespaced(client));
        let config = watcher::Config::default().streaming_lists();
        let controller = Controller::new(maps, config.clone().fields("metadata.name=m")).owns(secrets.clone(), config);
        let runs = controller.run(copy_labels, |_, _, _| Action::requeue(Duration::from_secs(1)), Arc::new(secrets));
        tokio::spawn(runs.for_each(|_| async {}));
    });
    node.kubectl(&["create", "configmap", "m"]);
    for (command, labels) in [
        ("label configmap m a=1 b=1", r#"{"a":"1","b":"1"}"#),
        ("label configmap m b-", r#"{"a":"1"}"#),
        ("label secret m a=2 c=2 --overwrite", r#"{"a":"1","c":"2"}"#),
        ("delete secret m --wait=false", r#"{"a":"1"}"#),
        ("delete configmap m", ""),
    ] {
        node.kubectl(&command.split(' ').collect::<Vec<_>>());
        node.eventually(&["get", "secrets", "-o=jsonpath={.items[*].metadata.labels}"], |said| said == labels);
    }
}

/// Keeps a Secret with the name and the labels of a ConfigMap.
async fn copy_labels(map: Arc<ConfigMap>, secrets: Arc<Api<Secret>>) -> Result<Action, kube::Error> {
    let metadata = serde_json::json!({ "labels": map.labels(), "ownerReferences": [map.controller_owner_ref(&())] });
    let secret = serde_json::json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata });
    secrets.patch(&map.name_any(), &PatchParams::apply("copier").force(), &Patch::Apply(secret)).await?;
    Ok(Action::await_change())
}

pub async fn connect(node: &Node) -> kube::Client {
    let file = Kubeconfig::read_from(node.kubeconfig()).expect("a kubeconfig");
    let config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await.expect("a config");
    kube::Client::try_from(config).expect("a client")
}

async fn config_maps(maps: Api<ConfigMap>) {
    let body: ConfigMap =
        serde_json::from_value(serde_json::json!({"metadata": {"name": "m"}, "data": {"k": "1"}})).expect("a map");
    let made = maps.create(&PostParams::default(), &body).await.expect("created");
    let from = made.metadata.resource_version.expect("a version");
    let patch = Patch::Merge(serde_json::json!({"data": {"k": "2"}}));
    maps.patch("m", &PatchParams::default(), &patch).await.expect("patched");
    let stale = maps
        .replace(
            "m",
            &PostParams::default(),
            &ConfigMap {
                metadata: kube::api::ObjectMeta {
                    name: Some("m".into()),
                    resource_version: Some(from.clone()),
                    ..Default::default()
                },
                ..body
            },
        )
        .await;
    assert!(matches!(stale, Err(kube::Error::Api(status)) if status.code == 409), "a stale write is refused");
    maps.delete("m", &DeleteParams::default()).await.expect("deleted");
    let params = WatchParams::default().fields("metadata.name=m").timeout(20);
    let events = maps
        .watch(&params, &from)
        .await
        .expect("a watch")
        .try_take_while(|event| futures::future::ready(Ok(!matches!(event, WatchEvent::Deleted(_)))));
    let events: Vec<_> = events.try_collect().await.expect("events");
    assert!(matches!(events.as_slice(), [WatchEvent::Modified(_)]), "{events:?}");
}

async fn deployment(client: kube::Client, node: &Node) {
    let deployments: Api<Deployment> = Api::default_namespaced(client.clone());
    let pods: Api<Pod> = Api::default_namespaced(client);
    node.apply(&web("kube", 1, "kube"));
    node.kubectl(&["rollout", "status", "deployment/kube", "--timeout=90s"]);
    let found = pods.list(&ListParams::default().labels("app=kube")).await.expect("a list");
    let name = found.items[0].metadata.name.clone().expect("a name");
    let mut session = pods.exec(&name, ["echo", "hi"], &AttachParams::default().stderr(false)).await.expect("exec");
    let mut out = String::new();
    session.stdout().expect("stdout").read_to_string(&mut out).await.expect("output");
    assert_eq!(out, "hi\n");
    let log = pods.logs(&name, &Default::default()).await.expect("a log");
    assert!(!log.is_empty());
    deployments.delete("kube", &DeleteParams::foreground()).await.expect("deleted");
    let gone = WatchParams::default().fields("metadata.name=kube").timeout(60);
    let mut events = deployments.watch(&gone, "0").await.expect("a watch").boxed();
    while let Some(event) = events.try_next().await.expect("an event") {
        if matches!(event, WatchEvent::Deleted(_)) {
            return;
        }
    }
    panic!("the deployment was not removed after its dependents");
}

/// The id that a request is answered with stands beside the start of the container that it led to.
async fn causes(client: &kube::Client, node: &Node) {
    let pod = serde_json::json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "caused"},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "c", "image": "shoal.local/toolbox:latest", "args": ["sleep", "forever"]}],
        },
    });
    let request = http::Request::post("/api/v1/namespaces/default/pods").header("content-type", "application/json");
    let request = request.body(kube::client::Body::from(pod.to_string().into_bytes())).expect("a request");
    let answer = client.send(request).await.expect("an answer");
    let id = answer.headers().get("audit-id").and_then(|id| id.to_str().ok()).expect("an id").to_owned();
    node.eventually(&["get", "pod", "caused", "-o=jsonpath={.status.phase}"], |phase| phase == "Running");
    let log = node.log();
    let started = log.lines().any(|line| line.contains(&id) && line.contains("container started"));
    assert!(started, "{id} does not stand beside a container's start:\n{log}");
}

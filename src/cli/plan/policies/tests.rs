//! Previews against a whole node in this process.

use std::convert::Infallible;

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::Full;
use serde_json::{Value, json};

use crate::client::Session;
use crate::client::resources::Resource;
use shoal_kube::catalog::Catalog;
use shoal_kube::decode::{Format, Limits, decode};
use shoal_sim::client::Client;
use shoal_sim::home::Home;

const BATCH: &str = "/apis/batch/v1/namespaces/shop";
const GROUP: &str = "apiVersion: admissionregistration.k8s.io/v1";

/// The manifests, and the start of each line of their reports. [`manifest`] expands the words in capitals.
#[rustfmt::skip]
const PREVIEWS: &[(&[&str], &[&str])] = &[
    (
        &["{VALIDATING, spec: {CRON_JOBS, validations: [{expression: \"object.metadata.name == 'plain'\", message: bad}]}}"],
        &["ValidatingAdmissionPolicy p, if it were bound in all namespaces: 1 of 2 ", "NAMESPACE", "shop cronjob.batch/owned denied bad"],
    ),
    (
        &[
            "{VALIDATING, spec: {CRON_JOBS, paramKind: {apiVersion: v1, kind: ConfigMap}, validations: [{expression: object.metadata.name == params.data.k, message: bad}]}}",
            "{BINDING, spec: {policyName: p, validationActions: [Warn], paramRef: {name: c}, matchResources: {namespaceSelector: {matchLabels: {a: b}}}}}",
            "{apiVersion: v1, kind: ConfigMap, metadata: {name: c, namespace: shop}, data: {k: owned}}",
            "{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {a: b}}}",
        ],
        &["ValidatingAdmissionPolicy p with binding b: 1 of 2 ", "NAMESPACE", "shop cronjob.batch/plain warned bad"],
    ),
    (
        &["{VALIDATING, spec: {CRON_JOBS, validations: [{expression: \"authorizer.requestResource.check('delete').allowed()\"}]}}"],
        &["ValidatingAdmissionPolicy p, if it were bound in all namespaces: 0 of 2 ", "Note: the policy depends on the user"],
    ),
    (
        &["{VALIDATING, spec: {matchConstraints: {resourceRules: [{apiGroups: [batch], apiVersions: [v1], operations: [DELETE], resources: [cronjobs]}]}, validations: [{expression: 'false'}]}}"],
        &["ValidatingAdmissionPolicy p, if it were bound in all namespaces: 0 of 0 ", "Note: no resource was checked"],
    ),
    (
        &["{BINDING, spec: {policyName: p, validationActions: [Deny]}}"],
        &["ValidatingAdmissionPolicy p with binding b has no effect: the policy does not exist"],
    ),
    (
        &["{MUTATING, spec: {CRON_JOBS, mutations: [{patchType: ApplyConfiguration, applyConfiguration: {expression: \"Object{metadata: Object.metadata{labels: {'a': namespaceObject.metadata.name}}}\"}}]}}"],
        &["MutatingAdmissionPolicy p, if it were bound in all namespaces: 2 of 2 ", "NAMESPACE", "shop cronjob.batch/owned mutated + metadata.labels.a: \"shop\"", "shop cronjob.batch/plain mutated"],
    ),
    (
        &["{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {pod-security.kubernetes.io/enforce: baseline}}}"],
        &["Pod Security in namespace shop: 1 of 2 ", "NAMESPACE", "shop cronjob.batch/owned denied pods violates PodSecurity \"baseline:latest\": host namespaces"],
    ),
];

fn manifest(text: &str) -> Value {
    let rule = "{apiGroups: [batch], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [cronjobs]}";
    let text = text
        .replace("VALIDATING", &format!("{GROUP}, kind: ValidatingAdmissionPolicy, metadata: {{name: p}}"))
        .replace("MUTATING", &format!("{GROUP}, kind: MutatingAdmissionPolicy, metadata: {{name: p}}"))
        .replace("BINDING", &format!("{GROUP}, kind: ValidatingAdmissionPolicyBinding, metadata: {{name: b}}"))
        .replace("CRON_JOBS", &format!("matchConstraints: {{resourceRules: [{rule}]}}"));
    decode(text.as_bytes(), Format::Yaml, Limits::REQUEST).unwrap().value
}

fn session(api: Client) -> Session {
    let service = tower::service_fn(move |request: Request<kube::client::Body>| {
        let api = api.clone();
        async move {
            let path = request.uri().to_string();
            let is_read = request.method() == Method::GET;
            let answer = if is_read {
                api.get(&path).await
            } else {
                let body = request.into_body().collect_bytes().await.unwrap();
                api.post(&path, serde_json::from_slice(&body).unwrap()).await
            };
            let body = Full::new(Bytes::from(answer.body.to_string()));
            Ok::<_, Infallible>(Response::builder().status(answer.code).body(body).unwrap())
        }
    });
    Session::in_process(kube::Client::new(service, "default"))
}

fn served() -> Vec<Resource> {
    let mut served = Vec::new();
    for row in Catalog::built_in().resources() {
        served.push(Resource {
            group: row.id.group.to_owned(),
            version: row.version.to_owned(),
            kind: row.kind.to_owned(),
            plural: row.id.plural.to_owned(),
            singular: row.singular.clone(),
            short_names: Vec::new(),
            categories: Vec::new(),
            namespaced: row.namespaced,
        });
    }
    served
}

/// Creates an object, and returns the owner references of an object that it controls.
async fn create(api: &Client, path: &str, object: Value) -> Value {
    let answer = api.post(path, object).await;
    assert_eq!(answer.code, 201, "{answer:?}");
    let created = &answer.body;
    json!([{
        "apiVersion": created["apiVersion"],
        "kind": created["kind"],
        "name": created["metadata"]["name"],
        "uid": created["metadata"]["uid"],
        "controller": true,
    }])
}

/// Creates the CronJobs `plain` and `owned`. The second has a controller, uses the host network, and owns a Job.
async fn create_workloads(api: &Client) {
    let job = |host_network: bool| {
        let containers = json!([{ "name": "c", "image": "i" }]);
        let pod = json!({ "hostNetwork": host_network, "restartPolicy": "Never", "containers": containers });
        json!({ "suspend": true, "template": { "spec": pod } })
    };
    let cron_job = |metadata: Value, job: Value| {
        let spec = json!({ "suspend": true, "schedule": "@daily", "jobTemplate": { "spec": job } });
        json!({ "metadata": metadata, "spec": spec })
    };
    let owners = create(api, "/api/v1/namespaces", json!({ "metadata": { "name": "shop" } })).await;
    let path = format!("{BATCH}/cronjobs");
    create(api, &path, cron_job(json!({ "name": "plain" }), job(false))).await;
    let owners = create(api, &path, cron_job(json!({ "name": "owned", "ownerReferences": owners }), job(true))).await;
    let metadata = json!({ "name": "run", "ownerReferences": owners });
    create(api, &format!("{BATCH}/jobs"), json!({ "metadata": metadata, "spec": job(true) })).await;
}

#[tokio::test(start_paused = true)]
async fn policy_preview_lists_affected_objects() {
    let home = Home::new(1);
    home.clock.enter();
    let node = home.start().await.unwrap().unwrap();
    create_workloads(&node.client).await;
    let session = session(node.client.clone());
    let served = served();
    for (manifests, expected) in PREVIEWS {
        let planned: Vec<Value> = manifests.iter().copied().map(manifest).collect();
        let mut reports = Vec::new();
        super::preview(&session, &served, &planned, &mut reports).await.unwrap();
        let text = reports.join("\n");
        assert_eq!(text.lines().count(), expected.len(), "{text}");
        for (line, start) in text.lines().zip(*expected) {
            let words: Vec<&str> = line.split_whitespace().collect();
            assert!(words.join(" ").starts_with(*start), "expected {start:?} in:\n{text}");
        }
    }
}

//! `MutatingAdmissionPolicy`.

use serde_json::{Value, json};

use super::fixtures::{CONFIG_MAPS, PODS, dry_run, install, message, uninstall, yaml};
use crate::server::service::tests::{TestApi, config_map, pod};

const PHASE: &str = "mutating";

/// An expression, and a pointer into the created pod with its value, or an empty pointer with the error.
#[rustfmt::skip]
const MUTATIONS: &[(&str, &str, &str)] = &[
    ("Object{metadata: Object.metadata{labels: {'a': object.metadata.name}}}", "/metadata/labels/a", "p"),
    ("Object{spec: Object.spec{containers: [Object.spec.containers{name: 'c', workingDir: '/w'}]}}", "/spec/containers/0/image", "i"),
    ("Object{spec: Object.spec{containers: [Object.spec.containers{name: 'c', workingDir: '/w'}]}}", "/spec/containers/0/workingDir", "/w"),
    ("Object{spec: Object.spec{initContainers: [Object.spec.initContainers{name: 's', image: 's:1'}]}}", "/spec/initContainers/0/imagePullPolicy", "IfNotPresent"),
    ("Object{spec: Object.spec{initContainers: [Object.spec.initContainers{name: 's', image: 's:1'}]}}", "/spec/initContainers/0/volumeMounts/0/mountPath", "/var/run/secrets/kubernetes.io/serviceaccount"),
    ("Object{spec: Object.spec{containers: [Object.spec.containers{name: 'c', args: ['a']}]}}", "", "error applying patch: invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.containers[0].args"),
    ("Object{spec: Object.spec{size: 1}}", "", "error applying patch: failed to convert patch object to typed object: .spec.size: field not declared in schema"),
    ("Object{spec: Object.status{}}", "", "type mismatch: unexpected type name \"Object.status\", expected \"Object.spec\", which matches field name path from root Object type"),
    ("[JSONPatch{op: 'add', path: '/metadata/labels', value: {}}, JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('a.b/c'), value: 'x'}]", "/metadata/labels/a.b~1c", "x"),
    ("[JSONPatch{op: 'test', path: '/metadata/name', value: 'q'}, JSONPatch{op: 'replace', path: '/spec/containers/0/image', value: 'x'}]", "/spec/containers/0/image", "i"),
    ("[JSONPatch{op: 'test', path: '/spec/hostname', value: null}, JSONPatch{op: 'add', path: '/spec/hostname', value: 'x'}]", "/spec/hostname", "x"),
    ("[JSONPatch{op: 'replace', path: '/spec/hostname', value: 'x'}]", "/spec/hostname", "x"),
    ("[JSONPatch{op: 'remove', path: '/spec/a/b'}]", "", "JSON Patch: remove operation 0 does not apply: doc is missing path: /spec/a/b"),
    ("[JSONPatch{op: 'add', path: '/spec/size', value: 1}]", "", "JSON Patch: .spec.size: field not declared in schema"),
    ("[JSONPatch{op: 'replace', path: '/kind', value: 'Node'}]", "", "JSON Patch: a mutation may not change kind"),
];

fn mutation(expression: &str) -> Value {
    if expression.starts_with('[') {
        json!({ "patchType": "JSONPatch", "jsonPatch": { "expression": expression } })
    } else {
        json!({ "patchType": "ApplyConfiguration", "applyConfiguration": { "expression": expression } })
    }
}

/// Appends `text` to the value `k` of a ConfigMap.
fn append(text: &str) -> Value {
    mutation(&format!("Object{{data: {{'k': object.data.k + '{text}'}}}}"))
}

#[tokio::test]
async fn mutating_policy_applies_both_patch_types() {
    let api = TestApi::start().await;
    for (expression, pointer, expected) in MUTATIONS {
        install(&api, PHASE, "m", "pods", json!({ "mutations": [mutation(expression)] }), "{}").await;
        let response = dry_run(&api, PODS, pod("p")).await;
        if pointer.is_empty() {
            let expected = format!("policy 'm' with binding 'm' denied request: {expected}");
            assert_eq!((response.code, message(&response)), (403, &*expected));
        } else {
            assert_eq!(response.body.pointer(pointer), Some(&json!(expected)), "{expression}: {response:?}");
        }
        uninstall(&api, PHASE).await;
    }
}

#[tokio::test]
async fn mutating_policy_is_reinvoked_only_if_needed() {
    let api = TestApi::start().await;
    let again = json!({ "mutations": [append("a")], "reinvocationPolicy": "IfNeeded" });
    install(&api, PHASE, "a", "configmaps", again, "{}").await;
    install(&api, PHASE, "b", "configmaps", json!({ "mutations": [append("b"), append("c")] }), "{}").await;
    let late = yaml(r#"[{name: late, expression: "object.data.k.endsWith('ca')"}]"#);
    let late = json!({ "mutations": [append("d")], "reinvocationPolicy": "IfNeeded", "matchConditions": late });
    install(&api, PHASE, "d", "configmaps", late, "{}").await;
    assert_eq!(api.ok("POST", CONFIG_MAPS, config_map("x", "v")).await["data"]["k"], "vabca");
}

#[tokio::test]
async fn mutating_policy_skips_an_ignored_failure() {
    let api = TestApi::start().await;
    let mutations = [append("a"), mutation("Object{data: {'k': object.missing}}"), append("b")];
    install(&api, PHASE, "m", "configmaps", json!({ "mutations": mutations, "failurePolicy": "Ignore" }), "{}").await;
    assert_eq!(api.ok("POST", CONFIG_MAPS, config_map("x", "v")).await["data"]["k"], "vab");
}

#[tokio::test]
async fn mutating_policy_changes_a_scale_with_params() {
    let api = TestApi::start().await;
    api.ok("POST", CONFIG_MAPS, config_map("limit", "3")).await;
    let mut spec = yaml(
        "{paramKind: {apiVersion: v1, kind: ConfigMap}, variables: [{name: most, expression: int(params.data.k)}]}",
    );
    spec["mutations"] = json!([mutation("Object{spec: Object.spec{replicas: variables.most}}")]);
    install(&api, PHASE, "m", "*/scale", spec, "paramRef: {name: limit, parameterNotFoundAction: Deny}").await;
    let path = "/api/v1/namespaces/default/replicationcontrollers";
    let template = json!({ "metadata": { "labels": { "a": "b" } }, "spec": pod("p")["spec"] });
    let created = api.ok("POST", path, json!({ "metadata": { "name": "r" }, "spec": { "template": template } })).await;
    assert_eq!(created["spec"]["replicas"], 1);
    api.patch(&format!("{path}/r/scale"), "merge-patch", json!({ "spec": { "replicas": 9 } })).await;
    assert_eq!(api.get(&format!("{path}/r")).await["spec"]["replicas"], 3);
}

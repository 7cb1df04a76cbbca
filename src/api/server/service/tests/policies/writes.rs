//! Writes of policies and bindings, and policies that an earlier release stored.

use serde_json::{Value, json};

use super::fixtures::{CONFIG_MAPS, GROUP, bind, dry_run, grant, message, policy, post_as_jane, yaml};
use crate::server::service::tests::{TestApi, config_map};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_registry::encode::encode;
use shoal_store::{Expect, Op, Txn};

/// The phase, the `spec`, and the field and a part of the message of the only cause.
#[rustfmt::skip]
const INVALID: &[(&str, &str, &str, &str)] = &[
    ("validating", "validations: [{expression: '... [] bad'}]", "validations[0].expression", "compilation failed: ERROR: <input>:1:"),
    ("validating", "validations: [{expression: object.a}]", "validations[0].expression", "must evaluate to bool but got dyn"),
    ("validating", "validations: [{expression: params.a == 1}]", "validations[0].expression", "undeclared reference to 'params'"),
    ("validating", "validations: [{expression: request.a == 1}]", "validations[0].expression", "undefined field 'a'"),
    ("validating", "validations: [{expression: 'true', messageExpression: '1'}]", "validations[0].messageExpression", "must evaluate to string but got int"),
    ("validating", "validations: [{expression: 'true', messageExpression: \"authorizer.path('/').check('get').reason()\"}]", "validations[0].messageExpression", "undeclared reference to 'authorizer'"),
    ("validating", "auditAnnotations: [{key: a, valueExpression: '1'}]", "auditAnnotations[0].valueExpression", "must evaluate to one of [string null_type] but got int"),
    ("validating", "{validations: [{expression: 'true'}], variables: [{name: a, expression: '1'}, {name: b, expression: variables.c}, {name: c, expression: '1'}]}", "variables[1].expression", "undefined field 'c'"),
    ("validating", "{validations: [{expression: 'true'}], variables: [{name: in, expression: '1'}]}", "variables[0].name", "must be a valid CEL identifier"),
    ("validating", "{validations: [{expression: 'true'}], variables: [{name: a, expression: 'true'}], matchConditions: [{name: a, expression: variables.a}]}", "matchConditions[0].expression", "undeclared reference to 'variables'"),
    ("mutating", "mutations: [{patchType: JSONPatch, jsonPatch: {expression: 'Object{}'}}]", "mutations[0].jsonPatch.expression", "must evaluate to list(JSONPatch) but got Object"),
    ("mutating", "mutations: [{patchType: ApplyConfiguration, applyConfiguration: {expression: object}}]", "mutations[0].applyConfiguration.expression", "must evaluate to Object but got dyn"),
];

#[tokio::test]
async fn policy_expressions_are_compiled_on_write() {
    let api = TestApi::start().await;
    for (phase, spec, field, expected) in INVALID {
        let path = format!("{GROUP}/{phase}admissionpolicies");
        let response = api.send("POST", &path, policy(phase, "p", "pods", yaml(spec))).await;
        let causes = response.body["details"]["causes"].as_array().cloned().unwrap_or_default();
        let fields: Vec<_> = causes.iter().map(|cause| cause["field"].clone()).collect();
        assert_eq!(fields, [format!("spec.{field}")], "{spec}: {response:?}");
        assert!(message(&response).contains(expected), "{spec}: {response:?}");
    }
    let hook = "{metadata: {name: a}, webhooks: [{name: a.b.c, sideEffects: None, admissionReviewVersions: [v1],
        clientConfig: {url: 'https://127.0.0.1'}, matchConditions: [{name: a, expression: '... [] bad expression'}]}]}";
    for phase in ["validating", "mutating"] {
        let response = api.send("POST", &format!("{GROUP}/{phase}webhookconfigurations"), yaml(hook)).await;
        assert!(response.code == 422 && message(&response).contains("compilation failed"), "{response:?}");
    }
}

#[tokio::test]
async fn stored_policy_that_does_not_compile_follows_its_failure_policy() {
    let api = TestApi::start().await;
    let policies = format!("{GROUP}/validatingadmissionpolicies");
    let valid = policy("validating", "p", "configmaps", yaml("validations: [{expression: 'true'}]"));
    let mut stored = api.ok("POST", &policies, valid).await;
    stored["spec"]["validations"][0]["expression"] = "unknown".into();
    let key = ObjectKey::new(id::VALIDATING_ADMISSION_POLICIES, "", "p");
    let action = encode(&key.resource, &stored).unwrap().into_action();
    let ops = vec![Op { key, expect: Expect::Any, action }];
    api.service.registry.store().commit(Txn { ops, fence: None, cause: 0 }).await.unwrap();
    bind(&api, "validating", "p", "{}").await;
    let response = dry_run(&api, CONFIG_MAPS, config_map("a", "v")).await;
    assert!(message(&response).contains("denied request: compilation error: compilation failed"), "{response:?}");

    let path = format!("{policies}/p");
    let changed = json!({ "spec": { "validations": [{ "expression": "other" }] } });
    assert_eq!(api.patch(&path, "merge-patch", changed).await.code, 422);
    assert_eq!(api.patch(&path, "merge-patch", json!({ "spec": { "failurePolicy": "Ignore" } })).await.code, 200);
    assert_eq!(dry_run(&api, CONFIG_MAPS, config_map("a", "v")).await.code, 201);
}

#[tokio::test]
async fn policy_author_must_be_allowed_to_read_params() {
    let api = TestApi::start().await;
    grant(&api, "author", "[{apiGroups: [admissionregistration.k8s.io], resources: ['*'], verbs: [create]}]").await;
    let policies = format!("{GROUP}/validatingadmissionpolicies");
    let bindings = format!("{GROUP}/validatingadmissionpolicybindings?dryRun=All");
    let spec = yaml("{paramKind: {apiVersion: v1, kind: Secret}, validations: [{expression: 'true'}]}");
    let binding = |policy: &str, reference: &str| -> Value {
        let reference = format!("{{{reference}, parameterNotFoundAction: Deny}}");
        yaml(&format!(
            "{{metadata: {{name: b}}, spec: {{policyName: {policy}, validationActions: [Deny], paramRef: {reference}}}}}"
        ))
    };
    api.ok("POST", &policies, policy("validating", "p", "pods", spec.clone())).await;
    grant(&api, "one", "[{apiGroups: [''], resources: [secrets], verbs: [get], resourceNames: [open]}]").await;
    let own = policy("validating", "own", "pods", spec);
    let cases = [
        (&policies, own.clone(), "must have \"get\" permission on all objects of the referenced paramKind"),
        (
            &bindings,
            binding("p", "name: closed"),
            "does not have \"get\" permission on the object referenced by paramRef",
        ),
        (&bindings, binding("p", "selector: {}"), "does not have \"list\" permission"),
        (&bindings, binding("later", "name: open"), "unable to get policy later"),
    ];
    for (path, object, expected) in cases {
        let response = post_as_jane(&api, path, &object).await;
        assert!(response.code == 422 && message(&response).contains(expected), "{response:?}");
    }
    assert_eq!(post_as_jane(&api, &bindings, &binding("p", "name: open")).await.code, 201);
    grant(&api, "all", "[{apiGroups: [''], resources: [secrets], verbs: [get]}]").await;
    assert_eq!(post_as_jane(&api, &policies, &own).await.code, 201);
}

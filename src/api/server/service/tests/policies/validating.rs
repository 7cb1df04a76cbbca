//! `ValidatingAdmissionPolicy`.

use serde_json::{Value, json};

use super::fixtures::{CONFIG_MAPS, GROUP, PODS, dry_run, grant, install, message, post_as_jane, uninstall, yaml};
use crate::server::service::tests::{TestApi, config_map, pod};

const PHASE: &str = "validating";
const DENIED: &str = "configmaps \"a\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'p' denied request: ";

/// The `spec` of a policy, and the code and message for a ConfigMap with the data `k: v`.
#[rustfmt::skip]
const VERDICTS: &[(&str, u16, &str)] = &[
    (r#"validations: [{expression: "object.data.k == 'v' && oldObject == null"}]"#, 201, ""),
    (r#"validations: [{expression: " object.data.k == 'w'"}]"#, 422, "failed expression: object.data.k == 'w'"),
    (r#"validations: [{expression: "true"}, {expression: "false", message: static, reason: Forbidden}]"#, 403, "static"),
    (r#"validations: [{expression: "false", messageExpression: "'got ' + object.data.k"}]"#, 422, "got v"),
    (r#"validations: [{expression: "false", messageExpression: "'got ' + object.data.x", message: static}]"#, 422, "static"),
    (r#"validations: [{expression: "false", messageExpression: "'a\\nb'", message: static}]"#, 422, "static"),
    (r#"validations: [{expression: "object.data.x == 'v'"}]"#, 422, "expression 'object.data.x == 'v'' resulted in error: no such key: x"),
    (r#"{validations: [{expression: "object.data.x == 'v'"}], failurePolicy: Ignore}"#, 201, ""),
    (r#"{validations: [{expression: "false"}], failurePolicy: Ignore}"#, 422, "failed expression: false"),
    (r#"validations: [{expression: "namespaceObject.metadata.name == request.namespace && request.dryRun && request.kind.kind == object.kind && request.options.kind == 'CreateOptions' && 'system:masters' in request.userInfo.groups"}]"#, 201, ""),
    (r#"{variables: [{name: broken, expression: "object.x"}, {name: k, expression: "object.data.k"}, {name: ok, expression: "variables.k == 'v'"}], validations: [{expression: variables.ok}]}"#, 201, ""),
    (r#"{matchConditions: [{name: a, expression: "object.x == 1"}, {name: b, expression: "false"}], validations: [{expression: "false"}]}"#, 201, ""),
    (r#"{matchConditions: [{name: a, expression: "object.x == 1"}], validations: [{expression: "true"}]}"#, 422, "expression 'object.x == 1' resulted in error: no such key: x"),
    (r#"auditAnnotations: [{key: a, valueExpression: "string(object.x)"}]"#, 422, "expression 'string(object.x)' resulted in error: no such key: x"),
];

#[tokio::test]
async fn validating_policy_returns_kubernetes_verdicts() {
    let api = TestApi::start().await;
    for (spec, code, expected) in VERDICTS {
        install(&api, PHASE, "p", "configmaps", yaml(spec), "{}").await;
        let response = dry_run(&api, CONFIG_MAPS, config_map("a", "v")).await;
        let expected = if *code == 201 { String::new() } else { format!("{DENIED}{expected}") };
        assert_eq!((response.code, message(&response)), (*code, &*expected), "{spec}");
        uninstall(&api, PHASE).await;
    }
}

#[tokio::test]
async fn validating_policy_warns_audits_and_counts() {
    let api = TestApi::start().await;
    let spec = r#"{validations: [{expression: "true"}, {expression: "false", message: bad}],
        auditAnnotations: [{key: value, valueExpression: "string(object.data.k)"}, {key: none, valueExpression: "null"}]}"#;
    install(&api, PHASE, "p", "configmaps", yaml(spec), "validationActions: [Warn, Audit]").await;
    api.enable_audit();
    let response = api.send("POST", CONFIG_MAPS, config_map("a", "v")).await;
    assert_eq!(response.code, 201);
    let warning = "299 - \"Validation failed for ValidatingAdmissionPolicy 'p' with binding 'p': bad\"";
    assert_eq!(response.headers["warning"], warning);

    let events = api.audit_events().await;
    let annotations = &events.last().unwrap()["annotations"];
    assert_eq!((&annotations["p/value"], &annotations["p/none"]), (&json!("v"), &Value::Null));
    let failure = yaml(annotations["validation.policy.admission.k8s.io/validation_failure"].as_str().unwrap());
    let expected = "[{message: bad, policy: p, binding: p, expressionIndex: 1, validationActions: [Warn, Audit]}]";
    assert_eq!(failure, yaml(expected));

    let series = r#"check_total{policy="p",policy_binding="p",error_type="invalid_error",enforcement_action="warn"} 1"#;
    assert!(api.send("GET", "/metrics", Value::Null).await.text.contains(series));
}

#[tokio::test]
async fn validating_policy_reads_params() {
    let api = TestApi::start().await;
    for (name, value) in [("first", "a"), ("second", "b")] {
        api.ok("POST", CONFIG_MAPS, config_map(name, value)).await;
    }
    let spec = |kind: &str| {
        let rule = r#"{expression: "params.data.k == object.metadata.name", messageExpression: "params.kind + ' ' + params.metadata.name"}"#;
        yaml(&format!("{{paramKind: {{apiVersion: v1, kind: {kind}}}, validations: [{rule}]}}"))
    };
    let cases = [
        ("ConfigMap", "name: first, parameterNotFoundAction: Deny", ""),
        ("ConfigMap", "name: second, namespace: default, parameterNotFoundAction: Deny", "ConfigMap second"),
        ("ConfigMap", "selector: {matchLabels: {v: a}}, parameterNotFoundAction: Deny", ""),
        ("ConfigMap", "selector: {}, parameterNotFoundAction: Deny", "ConfigMap second"),
        ("ConfigMap", "name: second, namespace: other, parameterNotFoundAction: Allow", ""),
        ("ConfigMap", "name: third, parameterNotFoundAction: Deny", "with `Deny` parameterNotFoundAction"),
        ("Node", "name: a, namespace: a, parameterNotFoundAction: Allow", "for a cluster-scoped `paramKind`"),
        ("Missing", "name: a, parameterNotFoundAction: Allow", "referenced by paramKind: '/v1, Kind=Missing'"),
    ];
    for (kind, reference, expected) in cases {
        install(&api, PHASE, "p", "pods", spec(kind), &format!("paramRef: {{{reference}}}")).await;
        let response = dry_run(&api, PODS, pod("a")).await;
        let code = if expected.is_empty() { 201 } else { 422 };
        assert!(response.code == code && message(&response).ends_with(expected), "{reference}: {response:?}");
        uninstall(&api, PHASE).await;
    }

    install(&api, PHASE, "p", "pods", spec("ConfigMap"), "paramRef: {name: first, parameterNotFoundAction: Deny}")
        .await;
    assert_eq!(dry_run(&api, PODS, pod("c")).await.code, 422);
    api.ok("PUT", &format!("{CONFIG_MAPS}/first"), config_map("first", "c")).await;
    assert_eq!(dry_run(&api, PODS, pod("c")).await.code, 201, "cached parameters are stale");
}

#[tokio::test]
async fn validating_policy_reads_params_of_a_namespace_from_that_namespace() {
    let api = TestApi::start().await;
    api.ok("POST", CONFIG_MAPS, config_map("owner", "jane")).await;
    let spec = r#"{paramKind: {apiVersion: v1, kind: ConfigMap},
        validations: [{expression: "object.metadata.labels.owner == params.data.k"}]}"#;
    install(&api, PHASE, "p", "namespaces", yaml(spec), "paramRef: {name: owner, parameterNotFoundAction: Deny}").await;
    for (owner, code) in [("joe", 422), ("jane", 200)] {
        let patch = json!({ "metadata": { "labels": { "owner": owner } } });
        let response = api.patch("/api/v1/namespaces/default", "merge-patch", patch).await;
        assert_eq!(response.code, code, "{response:?}");
    }
}

#[tokio::test]
async fn validating_policy_limits_the_size_of_selected_params() {
    let api = TestApi::start().await;
    let spec = yaml("{paramKind: {apiVersion: v1, kind: ConfigMap}, validations: [{expression: 'true'}]}");
    install(&api, PHASE, "p", "pods", spec, "paramRef: {selector: {}, parameterNotFoundAction: Deny}").await;
    for index in 0..9 {
        let large = json!({ "metadata": { "name": format!("c{index}") }, "data": { "k": "a".repeat(1_000_000) } });
        api.ok("POST", CONFIG_MAPS, large).await;
    }
    let response = dry_run(&api, PODS, pod("a")).await;
    assert!(message(&response).ends_with("selects more than 8388608 bytes"), "{response:?}");
}

#[tokio::test]
async fn validating_policy_checks_permissions_of_the_user() {
    let api = TestApi::start().await;
    grant(&api, "writer", "[{apiGroups: [''], resources: [configmaps], verbs: [create]}]").await;
    let spec = r#"validations: [{expression: "authorizer.requestResource.check('approve').allowed()"},
        {expression: "!authorizer.serviceAccount('default', 'default').group('').resource('secrets').check('get').allowed()"}]"#;
    install(&api, PHASE, "p", "configmaps", yaml(spec), "{}").await;
    assert_eq!(post_as_jane(&api, CONFIG_MAPS, &config_map("a", "v")).await.code, 422);
    grant(&api, "approver", "[{apiGroups: [''], resources: [configmaps], verbs: [approve], resourceNames: [a]}]").await;
    assert_eq!(post_as_jane(&api, CONFIG_MAPS, &config_map("a", "v")).await.code, 201);
    assert_eq!(post_as_jane(&api, CONFIG_MAPS, &config_map("b", "v")).await.code, 422);
}

#[tokio::test]
async fn validating_policy_sees_the_matched_version() {
    let api = TestApi::start().await;
    let spec = r#"{matchConstraints: {resourceRules: [{apiGroups: [autoscaling], apiVersions: [v1], operations: [CREATE], resources: ['*']}]},
        validations: [{expression: "false", messageExpression: "request.requestKind.version + ' ' + object.apiVersion + ' ' + string(object.spec.targetCPUUtilizationPercentage)"}]}"#;
    install(&api, PHASE, "p", "", yaml(spec), "{}").await;
    let autoscaler = yaml(
        "{metadata: {name: a}, spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}}}",
    );
    let response = dry_run(&api, "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers", autoscaler).await;
    assert!(message(&response).ends_with("v2 autoscaling/v1 80"), "{response:?}");
}

#[tokio::test]
async fn validating_policy_cannot_block_its_own_removal() {
    let api = TestApi::start().await;
    api.ok("POST", CONFIG_MAPS, config_map("a", "v")).await;
    let spec = r#"{matchConstraints: {resourceRules: [{apiGroups: ['*'], apiVersions: ['*'], operations: ['*'], resources: ['*/*']}]},
        validations: [{expression: "object != null || oldObject.data.k != 'v'"}, {expression: "false"}]}"#;
    install(&api, PHASE, "p", "", yaml(spec), "{}").await;
    let path = format!("{CONFIG_MAPS}/a");
    let response = api.send("DELETE", &path, Value::Null).await;
    assert!(message(&response).ends_with("oldObject.data.k != 'v'"), "{response:?}");
    api.ok("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", json!({})).await;
    api.ok("DELETE", &format!("{GROUP}/validatingadmissionpolicybindings/p"), Value::Null).await;
    api.ok("DELETE", &path, Value::Null).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn validating_policy_has_kubernetes_cost_limits() {
    let api = TestApi::start().await;
    // Each search costs about 90,000 units, which is too much for an async thread.
    let search = "!object.data.k.contains(object.data.k + 'b')";
    let twelve = [search; 12].join(" && ");
    let cases = [
        (vec![search; 1], ""),
        (vec![&*twelve; 1], "operation cancelled: actual cost limit exceeded"),
        (vec![search; 120], "running out of cost budget, no further validation rules will be run"),
    ];
    for (expressions, expected) in cases {
        let validations: Vec<Value> = expressions.iter().map(|source| json!({ "expression": source })).collect();
        install(&api, PHASE, "p", "configmaps", json!({ "validations": validations }), "{}").await;
        // The first request compiles the policy on the pool, and the second starts in place.
        for _ in 0..2 {
            let object = json!({ "metadata": { "name": "a" }, "data": { "k": "a".repeat(3000) } });
            let response = dry_run(&api, CONFIG_MAPS, object).await;
            let code = if expected.is_empty() { 201 } else { 422 };
            assert!(response.code == code && message(&response).ends_with(expected), "{}", message(&response));
        }
        uninstall(&api, PHASE).await;
    }
}

//! Tables of policies, and of the requests that they select.

use std::sync::Arc;

use super::*;

const HEAD: &str = "apiVersion: audit.k8s.io/v1\nkind: Policy\n";

/// `request` is `USER VERB /path` or `USER VERB group:resource:subresource:namespace:name`. The user `-` is unauthenticated.
fn select(policy: &AuditPolicy, request: &str) -> AuditSelection {
    let [user, verb, path] = request.split(' ').collect::<Vec<_>>()[..] else { panic!("{request}") };
    let user = Some(user).filter(|user| *user != "-");
    let groups: Vec<Arc<str>> = user.iter().map(|user| format!("{user}s").into()).collect();
    let part = |index: usize| path.split(':').nth(index).unwrap_or_default();
    let target = (!path.starts_with('/')).then(|| AuditTarget {
        group: part(0),
        version: "v1",
        resource: part(1),
        subresource: part(2),
        namespace: part(3),
        name: part(4),
    });
    policy.select(&AuditAttributes { user, groups: &groups, verb, path, target })
}

#[test]
fn audit_rule_matches_as_in_kubernetes() {
    let cases: &[(&str, &[&str], &[&str])] = &[
        ("", &["- get /x", "a get :pods"], &[]),
        ("users: [a]", &["a get /x"], &["b get /x", "- get /x"]),
        ("userGroups: [as]", &["a get /x"], &["b get /x", "- get /x"]),
        ("verbs: [create, post]", &["a create :pods", "a post /x"], &["a get :pods"]),
        ("verbs: ['*']", &[], &["a get :pods"]),
        ("namespaces: [n1]", &["a get :pods::n1"], &["a get :pods::n2", "a get :nodes", "a get /x"]),
        ("namespaces: ['']", &["a get :nodes"], &["a get :pods::n1", "a get /x"]),
        ("nonResourceURLs: [/x, /y*]", &["a get /x", "a get /y", "a get /yz/1"], &["a get /xz", "a get :pods"]),
        ("nonResourceURLs: ['*']", &["a get /x"], &["a get :pods"]),
        ("resources: [{group: apps}]", &["a get apps:deployments:scale"], &["a get :pods", "a get /x"]),
        ("resources: [{resources: [pods]}]", &["a get :pods"], &["a get :pods:log", "a get apps:pods"]),
        ("resources: [{resources: [pods/log]}]", &["a get :pods:log"], &["a get :pods", "a get :pods:exec"]),
        ("resources: [{resources: ['pods/*']}]", &["a get :pods:log", "a get :pods"], &["a get :nodes:log"]),
        ("resources: [{group: '*', resources: ['*/scale']}]", &["a get apps:x:scale"], &["a get apps:x"]),
        ("resources: [{resources: ['*']}]", &["a get :pods", "a get :pods:log"], &["a get apps:x"]),
        ("resources: [{resources: ['*/*']}]", &[], &["a get :pods", "a get :pods:log"]),
        ("resources: [{resources: [pods], resourceNames: [p]}]", &["a get :pods::n:p"], &["a list :pods::n"]),
    ];
    for (rule, matching, others) in cases {
        let policy = read_policy(&format!("{HEAD}rules:\n- level: Request\n  {rule}")).unwrap();
        for (requests, level) in [(matching, AuditLevel::Request), (others, AuditLevel::None)] {
            for request in *requests {
                assert_eq!(select(&policy, request).level, level, "{rule}: {request}");
            }
        }
    }
}

#[test]
fn audit_rule_adds_omitted_stages_and_overrides_managed_fields() {
    let rules = "omitStages: [RequestReceived]\nomitManagedFields: true\nrules:\n\
        - {level: Request, users: [a], omitStages: [Panic], omitManagedFields: false}\n- {level: Metadata}";
    let policy = read_policy(&format!("{HEAD}{rules}")).unwrap();
    let summary = |request| {
        let selection = select(&policy, request);
        (selection.level, selection.omit_managed_fields, AuditStage::ALL.map(|stage| selection.includes(stage)))
    };
    assert_eq!(summary("a get /x"), (AuditLevel::Request, false, [false, true, true, false]));
    assert_eq!(summary("b get /x"), (AuditLevel::Metadata, true, [false, true, true, true]));
}

#[test]
fn audit_default_policy_selects_writes_that_are_not_periodic() {
    let policy = read_policy(DEFAULT_POLICY).unwrap();
    for request in ["a create :pods:exec", "- delete :pods", "a post /shoal/v1/tokens", "a get /shoal/v1/backup"] {
        assert_eq!(select(&policy, request).level, AuditLevel::Metadata, "{request}");
    }
    for request in [
        "a watch :pods",
        "a get /healthz",
        "a update coordination.k8s.io:leases",
        "a patch :nodes:status",
        "a create :events",
        "a create events.k8s.io:events",
        "a create authorization.k8s.io:subjectaccessreviews",
        "a post /shoal/v1/explain/why",
    ] {
        assert_eq!(select(&policy, request).level, AuditLevel::None, "{request}");
    }
}

#[test]
fn audit_policy_error_names_the_field() {
    for (body, expected) in [
        ("", "rules: at least one rule is required"),
        ("rules: {level: None}", "rules: must be a list"),
        ("rules: [None]", "rules[0]: must be a mapping"),
        ("rules: [{}]", "rules[0].level: required; supported values: None, Metadata, Request, RequestResponse"),
        ("rules: [{level: metadata}]", "rules[0].level: unsupported value \"metadata\""),
        ("rules: [{level: None, user: [a]}]", "rules[0].user: unknown field; expected one of level, users"),
        ("rules: [{level: None, users: a}]", "rules[0].users: must be a list"),
        ("rules: [{level: None, namespaces: [no]}]", "rules[0].namespaces[0]: must be a string; put the value in"),
        ("rules: [{level: None, nonResourceURLs: [x]}]", "rules[0].nonResourceURLs[0]: \"x\" must begin with '/'"),
        ("rules: [{level: None, nonResourceURLs: [/*/x]}]", "rules[0].nonResourceURLs[0]: \"/*/x\" may have '*' only"),
        ("rules: [{level: None, nonResourceURLs: [/x], namespaces: [a]}]", "rules[0].nonResourceURLs: cannot be"),
        ("rules: [{level: None, resources: [{group: apps/v1}]}]", "rules[0].resources[0].group: \"apps/v1\" is not"),
        ("rules: [{level: None, resources: [{resourceNames: [a]}]}]", "rules[0].resources[0].resourceNames: requires"),
        ("omitStages: [Done]", "omitStages[0]: unsupported value \"Done\""),
        ("omitManagedFields: 'true'", "omitManagedFields: must be true or false"),
        ("rules: []\nrules: []", "line 4: duplicate field rules"),
        ("---\nrules: []", "expected one YAML document with a Policy, but found 2"),
        ("rules: [", "line "),
    ] {
        let error = read_policy(&format!("{HEAD}{body}")).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{body}: {error}");
    }
    let error = read_policy("apiVersion: audit.k8s.io/v1beta1\nkind: Policy").unwrap_err().to_string();
    assert_eq!(error, "apiVersion: unsupported value \"audit.k8s.io/v1beta1\"; supported values: audit.k8s.io/v1");
}

#[test]
fn audit_uri_omits_credentials() {
    for (path, query, expected) in [
        ("/api/v1/pods", "", "/api/v1/pods"),
        ("/api/v1/pods", "limit=5&watch&continue=x", "/api/v1/pods?limit=5&watch&continue=x"),
        ("/p/proxy", "access_token=x&a=b&ApiKey=y", "/p/proxy?access_token=REDACTED&a=b&ApiKey=REDACTED"),
        ("/shoal/v1/tokens/abcdef", "", "/shoal/v1/tokens/abcdef"),
        ("/shoal/v1/tokens/shoal1.abcdef.xyz", "", "/shoal/v1/tokens/REDACTED"),
    ] {
        assert_eq!(redact::request_uri(path, query), expected);
    }
}

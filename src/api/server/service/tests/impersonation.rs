//! Constrained impersonation needs a grant for the user and a grant for the request.

use super::*;

const SERVICES: &str = "/api/v1/services";
const ACCOUNT: &str = "system:serviceaccount:default:default";

/// A ServiceAccount whose pod runs on `n1`.
fn sender() -> Identity {
    let extra = [("authentication.kubernetes.io/node-name".to_owned(), vec!["n1".to_owned()])];
    Identity::account("default", "agent").known_as("", extra.into())
}

/// The sender may list Services as the users of `mode` with these `names`. `jane` and [`ACCOUNT`] may do everything.
async fn granted(mode: &str, names: &[&str]) -> TestApi {
    let api = TestApi::start().await;
    for user in ["jane", ACCOUNT] {
        api.bind_rules(user, json!([{ "apiGroups": ["*"], "resources": ["*"], "verbs": ["*"] }])).await;
    }
    let verb = format!("impersonate:{mode}");
    let rules = json!([
        { "apiGroups": ["authentication.k8s.io"], "resources": ["*"], "resourceNames": names, "verbs": [verb] },
        { "apiGroups": [""], "resources": ["services"], "verbs": [format!("impersonate-on:{mode}:list")] },
    ]);
    api.bind_rules(&sender().user, rules).await;
    api
}

async fn get_as(api: &TestApi, path: &str, user: &str, group: Option<&str>) -> u16 {
    let mut request = Request::builder().uri(path).header("impersonate-user", user);
    if let Some(group) = group {
        request = request.header("impersonate-group", group);
    }
    read(api.raw(request.body(body::empty()).unwrap(), Some(sender())).await).await.code
}

#[tokio::test]
async fn constrained_impersonation_covers_only_the_users_of_its_mode() {
    for (mode, names, expected) in [
        ("user-info", &[][..], [200, 403, 403, 403]),
        ("user-info", &["john"], [403, 403, 403, 403]),
        ("serviceaccount", &[], [403, 200, 403, 403]),
        ("associated-node", &[], [403, 403, 200, 403]),
        ("arbitrary-node", &["n2"], [403, 403, 403, 200]),
    ] {
        let api = granted(mode, names).await;
        for (user, code) in ["jane", ACCOUNT, "system:node:n1", "system:node:n2"].into_iter().zip(expected) {
            assert_eq!(get_as(&api, SERVICES, user, None).await, code, "{mode} as {user}");
            assert_eq!(get_as(&api, SERVICES, user, Some("system:masters")).await, 403, "{mode} as {user}");
        }
    }
}

#[tokio::test]
async fn constrained_impersonation_covers_only_the_granted_requests() {
    let api = granted("user-info", &[]).await;
    for path in
        ["/api/v1/secrets", "/api/v1/namespaces/default/services/a", "/shoal/v1/undo/list", "/%73hoal/v1/changes"]
    {
        assert_eq!(get_as(&api, path, "jane", None).await, 403, "{path}");
    }
    assert_eq!(get_as(&api, SERVICES, "john", None).await, 403, "the target user needs the permission too");
}

#[tokio::test]
async fn constrained_impersonation_is_audited() {
    let api = granted("user-info", &["jane", "dev"]).await;
    api.enable_audit();
    assert_eq!(get_as(&api, SERVICES, "jane", Some("dev")).await, 200);
    let event = &api.audit_events().await[0];
    assert_eq!(event["authenticationMetadata"]["impersonationConstraint"], "impersonate:user-info");
    assert_eq!(event["impersonatedUser"]["groups"], json!(["dev", "system:authenticated"]));
}

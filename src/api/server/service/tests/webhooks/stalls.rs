//! A webhook that hangs must not hold up the requests and the controllers that do not need it.

use super::*;
use crate::auth_webhooks::{ReviewSettings, ReviewSetup, ReviewVersion};
use crate::server::service::tests::auth_webhooks::write_kubeconfig;
use shoal_plan::command::Regarding;
use shoal_plan::flow::{Flow, Flows};
use shoal_registry::slow_calls::until_slow;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Rebuilds the filters with a single seat.
pub fn limit_to_one_seat(api: &mut TestApi) {
    let service = Arc::get_mut(&mut api.service).unwrap();
    service.seats = ConcurrencyLimit::new(1);
    let webhook_tokens = WebhookTokens(Arc::clone(&service.auth_webhooks));
    let authenticators = authn::standard(Arc::clone(&service.tokens), Arc::clone(&service.oidc), webhook_tokens);
    service.filters = service.standard_filters(authenticators, &RequestLimits::default());
}

/// Asserts that another request gets the only seat while `stuck` waits for `server`.
pub async fn assert_releases_seat(api: &TestApi, server: &WebhookServer, stuck: impl Future<Output = TestResponse>) {
    let unrelated = async {
        while server.take_calls().is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        while api.send("GET", MAPS, Value::Null).await.code != 200 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        response = Box::pin(stuck) => panic!("the request kept its seat: {response:?}"),
        () = Box::pin(unrelated) => {}
    }
}

/// An API with one seat, and the directory of its webhooks' files.
async fn start_with_auth_webhooks(server: &WebhookServer) -> (TestApi, tempfile::TempDir) {
    let mut api = TestApi::start().await;
    let directory = tempfile::tempdir().unwrap();
    let load = |path| {
        let config_file = write_kubeconfig(directory.path(), server, path);
        let timeout = Duration::from_secs(30);
        let settings = ReviewSettings { config_file, version: ReviewVersion::V1, timeout, ..ReviewSettings::default() };
        ReviewSetup::load("setting", &settings).unwrap()
    };
    api.service.auth_webhooks.install(load("/authn"), load("/authz"), api.service.registry.store());
    limit_to_one_seat(&mut api);
    (api, directory)
}

#[tokio::test]
async fn auth_webhook_that_allows_late_admits_no_request_without_a_seat() {
    let (allow, allowed) = tokio::sync::watch::channel(false);
    let server = WebhookServer::start_async(move |_, review| {
        let mut allowed = allowed.clone();
        Box::pin(async move {
            allowed.wait_for(|is_allowed| *is_allowed).await.unwrap();
            Reply::Json(with(review, json!({ "status": { "allowed": true } })))
        })
    })
    .await;
    let (api, _directory) = start_with_auth_webhooks(&server).await;
    let jane = Identity::new("jane", &[]);
    let list = || send_as(&api, &jane, "GET", MAPS, &Value::Null);
    let take_the_seat = async {
        while server.take_calls().is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let flows = api.objects.snapshot().projection::<Flows>();
        loop {
            if let Some(seat) = api.service.seats.take(Flow::of_user("other"), None, &flows).await {
                allow.send_replace(true);
                return seat;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    // Without a FlowSchema, the request has no queue to wait in.
    let (response, seat) = tokio::join!(Box::pin(list()), take_the_seat);
    assert_eq!(response.code, 429);
    drop(seat);
    assert_eq!(list().await.code, 200);
}

#[tokio::test]
async fn auth_webhook_that_hangs_holds_no_seat() {
    let server = WebhookServer::start(|_, _| Reply::Hang).await;
    let (api, _directory) = start_with_auth_webhooks(&server).await;
    let jane = Identity::new("jane", &[]);
    assert_releases_seat(&api, &server, send_as(&api, &jane, "GET", MAPS, &Value::Null)).await;
    let with_token = Request::get(MAPS).header("authorization", "Bearer unknown").body(body::empty()).unwrap();
    assert_releases_seat(&api, &server, async { read(api.raw(with_token, None).await).await }).await;
    for (path, spec) in [
        ("/apis/authentication.k8s.io/v1/tokenreviews", json!({ "token": "unknown" })),
        (
            "/apis/authorization.k8s.io/v1/subjectaccessreviews",
            json!({ "user": "jane", "resourceAttributes": { "verb": "list", "resource": "pods" } }),
        ),
    ] {
        assert_releases_seat(&api, &server, api.send("POST", path, json!({ "spec": spec }))).await;
    }
}

#[tokio::test]
async fn webhook_is_not_called_for_reviews() {
    let server = WebhookServer::start(|_, _| Reply::Hang).await;
    let api = TestApi::start().await;
    configure(&api, VALIDATING, &[webhook(&server, "hang", json!({ "timeoutSeconds": 1 }))]).await;
    api.ok("POST", "/apis/authentication.k8s.io/v1/tokenreviews", json!({ "spec": { "token": "unknown" } })).await;
    let spec = json!({ "user": "jane", "resourceAttributes": { "verb": "list", "resource": "pods" } });
    api.ok("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", json!({ "spec": spec })).await;
}

#[tokio::test]
async fn webhook_that_hangs_is_detected_by_the_scheduler_and_never_sees_its_events() {
    let server = WebhookServer::start(|_, _| Reply::Hang).await;
    let api = TestApi::start().await;
    let created = api.ok("POST", PODS, pod("a")).await;
    configure(&api, VALIDATING, &[webhook(&server, "hang", json!({ "timeoutSeconds": 30 }))]).await;
    let key = ObjectKey::new(id::PODS, "default", "a");
    let run = |command| Box::pin(execute(&api, Identity::controller("default-scheduler"), command));

    let regarding = Box::new(Regarding {
        key: key.clone(),
        api_version: "v1".into(),
        kind: "Pod".into(),
        uid: created["metadata"]["uid"].as_str().unwrap().into(),
        field_path: String::new(),
    });
    let event = Command::Event { regarding, warning: true, reason: "FailedScheduling".into(), message: "m".into() };
    assert_eq!(until_slow(&mut run(event)).await, Some(Ok(())));
    assert!(paths(&server).is_empty());

    let nomination = shoal_plan::write::status_at(key.clone(), None, json!({ "nominatedNodeName": "n1" }));
    let deletion = Command::Delete { key, uid: None, revision: None, propagation: None, grace_seconds: None };
    for command in [nomination, deletion] {
        assert_eq!(until_slow(&mut run(command)).await, None);
    }
}

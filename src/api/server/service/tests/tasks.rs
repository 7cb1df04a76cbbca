//! Supervised tasks in `/readyz` and `/metrics`.

use http::Request;
use http_body_util::BodyExt as _;

use super::TestApi;
use crate::credentials::authn::Peer;
use crate::request::body;
use shoal_registry::identity::Identity;
use shoal_world::task::RestartPolicy;

#[tokio::test]
async fn a_task_that_is_down_or_fails_repeatedly_fails_readiness_and_shows_in_the_metrics() {
    let api = TestApi::start().await;
    api.create_system_namespaces().await;
    let check = async |path: &str, code: u16, line: &str| {
        let request = Request::get(path).body(body::empty()).unwrap();
        let response = api.service.call(request, &Peer::local(Identity::admin())).await;
        let status = response.status();
        let text = String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap();
        assert!(status == code && text.lines().any(|one| one == line), "{path}: {status} {text}");
    };
    let task = api.service.registry.world().tasks.observe("probe", RestartPolicy::Always);
    check("/readyz?verbose", 200, "[+]tasks ok").await;
    check("/metrics", 200, "shoal_task_up{task=\"probe\"} 1").await;

    task.failed("broken");
    check("/readyz", 500, "[-]tasks failed: probe").await;
    check("/readyz?exclude=tasks", 200, "ok").await;
    check("/livez", 200, "ok").await;
    check("/metrics/slis", 200, "kubernetes_healthcheck{name=\"tasks\",type=\"readyz\"} 0").await;
    check("/metrics/slis", 200, "kubernetes_healthcheck{name=\"store\",type=\"livez\"} 1").await;
    check("/metrics", 200, "shoal_task_up{task=\"probe\"} 0").await;

    task.restarted();
    check("/readyz/tasks", 200, "ok").await;
    check("/metrics", 200, "shoal_task_restarts_total{task=\"probe\"} 1").await;

    for _ in 0..2 {
        task.failed("broken");
        task.restarted();
    }
    check("/readyz/tasks", 500, "[-]tasks failed: probe").await;
    check("/metrics", 200, "shoal_task_up{task=\"probe\"} 1").await;
}

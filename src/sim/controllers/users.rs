//! A user who starts jobs, scales and updates sets, deletes and evicts pods, and adds and removes nodes.

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use crate::client::{Answer, Client};
use crate::judge::is_ready;
use crate::trace::Trace;
use crate::workload::pause;
use shoal_kube::json::{self, at, list, text};
use shoal_world::entropy::Rng;

/// Of the Deployment `guarded`, which has one pod more and loses pods by eviction only.
pub(super) const MIN_AVAILABLE: usize = 2;
/// Of the Deployment `limited`, the only one with a priority class.
pub(super) const QUOTA_PODS: usize = 2;
const CORE: &str = "/api/v1/namespaces/default";
const APPS: &str = "/apis/apps/v1/namespaces/default";
const BATCH: &str = "/apis/batch/v1/namespaces/default";

/// Works until the node dies.
pub(super) async fn work(client: &Client, trace: &Trace, mut rng: Rng) {
    for (path, body) in wanted(&mut rng) {
        while let Answer { code: code @ (400..=408 | 410..), body } = client.post(&path, body.clone()).await {
            trace.note(format!("{path}: {code} {}", text(&body, "/message")));
            pause(&mut rng, 500).await;
        }
    }
    while at(&client.get(&format!("{CORE}/resourcequotas/limited")).await.body, "/status/hard").is_null() {
        pause(&mut rng, 500).await;
    }
    loop {
        pause(&mut rng, 2_000).await;
        let answer = change(client, &mut rng).await;
        trace.note(format!("the user receives {} {}", answer.code, text(&answer.body, "/message")));
    }
}

/// Ends what would write for ever.
pub(super) async fn stop(client: &Client) {
    client.patch(&format!("{BATCH}/cronjobs/tick"), json!({"spec": {"suspend": true}})).await;
    scale(client, "deployments/limited", 1).await;
    scale(client, "deployments/large", 1).await;
}

/// Puts a pod behind a Service and takes it out again. Only the pod's old version then leads to the Service.
pub(super) async fn relabel(client: &Client) -> Result<(), String> {
    let service = object("canary", json!({"selector": {"canary": "yes"}, "ports": [{"port": 80}]}));
    let mut answers = vec![client.post(&format!("{CORE}/services"), service).await];
    let pods = client.get(&format!("{CORE}/pods?labelSelector=app=guarded")).await;
    // A short run can end before the workload is created.
    let Some(pod) = list(&pods.body, "/items").first() else { return Ok(()) };
    let path = format!("{CORE}/pods/{}", text(pod, "/metadata/name"));
    for value in ["yes", "no"] {
        answers.push(client.patch(&path, json!({"metadata": {"labels": {"canary": value}}})).await);
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    answers.iter().find(|answer| !answer.done()).map_or(Ok(()), |answer| Err(format!("failed to relabel: {answer:?}")))
}

async fn change(client: &Client, rng: &mut Rng) -> Answer {
    let nth = rng.random_range(0..5);
    match rng.random_range(0..12) {
        0 | 1 => client.post(&format!("{BATCH}/jobs"), object(&format!("job{nth}"), job(rng))).await,
        2 => scale(client, "statefulsets/db", nth).await,
        3 => scale(client, "deployments/limited", nth).await,
        4 => scale(client, "deployments/large", nth).await,
        5 => {
            let set = if rng.random() { "statefulsets/db" } else { "daemonsets/log" };
            let template = json!({"metadata": {"annotations": {"version": nth.to_string()}}});
            client.patch(&format!("{APPS}/{set}"), json!({"spec": {"template": template}})).await
        }
        6 => {
            client
                .patch(
                    "/api/v1/nodes/sim",
                    json!({"metadata": {"labels": {"log": if nth > 0 { "yes" } else { "no" }}}}),
                )
                .await
        }
        7 if rng.random_bool(0.7) => client.post("/api/v1/nodes", node(nth, rng.random())).await,
        7 => client.delete(&format!("/api/v1/nodes?labelSelector=group={nth}"), Value::Null).await,
        8 => evict_all(client).await,
        _ => {
            let pods = client.get(&format!("{CORE}/pods?labelSelector=app!=guarded,app!=probe")).await;
            let Some(pod) = list(&pods.body, "/items").choose(rng) else { return pods };
            client.delete(&format!("{CORE}/pods/{}", text(pod, "/metadata/name")), Value::Null).await
        }
    }
}

/// As a drain does: all at once.
async fn evict_all(client: &Client) -> Answer {
    let pods = client.get(&format!("{CORE}/pods?labelSelector=app=guarded")).await;
    let evictions = list(&pods.body, "/items").iter().filter(|pod| is_ready(pod)).map(|pod| async move {
        let name = text(pod, "/metadata/name");
        let body = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
        client.post(&format!("{CORE}/pods/{name}/eviction"), body).await
    });
    let last = futures::future::join_all(evictions).await.pop();
    last.unwrap_or(pods)
}

async fn scale(client: &Client, set: &str, replicas: u32) -> Answer {
    client.patch(&format!("{APPS}/{set}/scale"), json!({"spec": {"replicas": replicas}})).await
}

fn wanted(rng: &mut Rng) -> Vec<(String, Value)> {
    let set = |resource: &str, name: &str, mut spec: Value, pod: Value| {
        json::set(&mut spec, "selector", json!({"matchLabels": {"app": name}}));
        json::set(&mut spec, "template", template(name, pod, &[("HOLLOW_TERM_MS", 700)]));
        (format!("{APPS}/{resource}"), object(name, spec))
    };
    let policy = if rng.random() { "Parallel" } else { "OrderedReady" };
    let surge = rng.random_range(0..2);
    let rolling = json!({"updateStrategy": {"rollingUpdate": {"maxSurge": surge, "maxUnavailable": 1 - surge}}});
    let budget = json!({"minAvailable": MIN_AVAILABLE, "selector": {"matchLabels": {"app": "guarded"}}});
    let scope = json!({"matchExpressions": [{"scopeName": "PriorityClass", "operator": "Exists"}]});
    let cron = json!({"schedule": "@every 40s", "concurrencyPolicy": "Replace", "jobTemplate": {"spec": job(rng)}});
    vec![
        ("/apis/scheduling.k8s.io/v1/priorityclasses".into(), json!({"metadata": {"name": "limited"}, "value": 0})),
        ("/apis/policy/v1/namespaces/default/poddisruptionbudgets".into(), object("guarded", budget)),
        (
            format!("{CORE}/resourcequotas"),
            object("limited", json!({"hard": {"pods": QUOTA_PODS.to_string()}, "scopeSelector": scope})),
        ),
        (format!("{BATCH}/cronjobs"), object("tick", cron)),
        set("statefulsets", "db", json!({"replicas": 3, "podManagementPolicy": policy}), json!({})),
        set("daemonsets", "log", rolling, json!({"nodeSelector": {"log": "yes"}})),
        set(
            "daemonsets",
            "probe",
            json!({}),
            json!({"nodeSelector": {"probe": "yes"}, "tolerations": [{"operator": "Exists"}]}),
        ),
        set("deployments", "guarded", json!({"replicas": MIN_AVAILABLE + 1}), json!({})),
        set("deployments", "limited", json!({"replicas": 0}), json!({"priorityClassName": "limited"})),
        set("deployments", "large", json!({"replicas": 3}), json!({})),
    ]
}

fn job(rng: &mut Rng) -> Value {
    let env =
        [("HOLLOW_EXIT_AFTER_MS", rng.random_range(100..8_000)), ("HOLLOW_EXIT_CODE", rng.random_bool(0.2).into())];
    json!({
        "completions": rng.random_range(1..6), "parallelism": rng.random_range(1..4), "backoffLimit": 2,
        "completionMode": if rng.random() { "Indexed" } else { "NonIndexed" },
        "podReplacementPolicy": if rng.random() { "Failed" } else { "TerminatingOrFailed" },
        "ttlSecondsAfterFinished": 5, "template": template("job", json!({"restartPolicy": "Never"}), &env),
    })
}

/// Two pods of `large` fill the node.
fn template(app: &str, mut spec: Value, env: &[(&str, u32)]) -> Value {
    let env: Vec<_> = env.iter().map(|(name, value)| json!({"name": name, "value": value.to_string()})).collect();
    let resources = json!({"requests": {"cpu": if app == "large" { "3" } else { "1m" }}});
    let container = json!({"name": "c", "image": "sim.local/app:1", "args": ["sleep", "forever"], "env": env, "resources": resources});
    json::set(&mut spec, "containers", json!([container]));
    json::set(&mut spec, "terminationGracePeriodSeconds", 2);
    json!({"metadata": {"labels": {"app": app}}, "spec": spec})
}

/// A node without a process, for daemons only.
fn node(nth: u32, serial: u32) -> Value {
    json!({
        "metadata": {"name": format!("idle{serial}"),
            "labels": {"group": nth.to_string(), "probe": if nth > 0 { "yes" } else { "no" }}},
        "spec": {"taints": [{"key": "idle", "effect": "NoSchedule"}]},
        "status": {
            "allocatable": {"cpu": "1", "memory": "1Gi", "pods": "10"}, "conditions": [{"type": "Ready", "status": "True"}],
        },
    })
}

fn object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

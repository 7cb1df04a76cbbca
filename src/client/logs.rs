//! `shoal logs`: prints the logs of containers.

mod deleted;

use std::process::ExitCode;

use futures::StreamExt as _;
use http::Method;
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::compat::FuturesAsyncReadCompatExt;

use super::arguments::{LogsFlags, duration};
use super::client::resources::{self, items, text};
use super::client::{self, JSON, Session, escape};
use super::failure::Failure;
use crate::system;
use shoal_document::pointer::at;
use shoal_model::selector::{LabelSelector, Operator, Requirement};
use shoal_model::well_known::ALL_PODS;

/// Lines per pod with `--selector` and without `--tail`, as in kubectl.
const SELECTOR_TAIL: u64 = 10;
/// Maximum number of pods whose logs are followed at the same time.
pub const MAX_FOLLOWED: usize = 50;
/// A longer line is split, so that a container that never writes a newline cannot exhaust memory.
const MAX_LINE_BYTES: u64 = 1 << 20;

/// Prints logs.
pub fn run(flags: &LogsFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let session = Session::open(&flags.client).await?;
        if flags.deleted {
            return print_deleted(&session, flags).await;
        }
        match &flags.target {
            Some(target) => {
                print(&session, flags, &find_pod(&session, target).await?, "").await.map(|()| ExitCode::SUCCESS)
            }
            None => print_selected(&session, flags, flags.selector.as_deref().unwrap_or_default()).await,
        }
    })
}

/// Prints the logs of every pod that `selector` matches. A failure for one pod does not stop the others.
pub async fn print_selected(session: &Session, flags: &LogsFlags, selector: &str) -> Result<ExitCode, Failure> {
    let list = list_pods(session, selector).await?;
    let pods = items(&list, "items");
    if pods.is_empty() {
        eprintln!("No resources found in {} namespace.", session.namespace);
    }
    if flags.follow && pods.len() > MAX_FOLLOWED {
        let count = pods.len();
        return Err(Failure::new(format!(
            "cannot follow {count} pods (limit: {MAX_FOLLOWED}); use a narrower selector"
        )));
    }
    let print_pod = async |pod: &Value| {
        let name = text(pod, "/metadata/name");
        print(session, flags, &name, "").await.map_err(|failure| failure.context(&format!("pod/{name}")).report())
    };
    let concurrency = if flags.follow { MAX_FOLLOWED } else { 1 };
    let results: Vec<_> = futures::stream::iter(pods).map(print_pod).buffer_unordered(concurrency).collect().await;
    Ok(results.into_iter().find_map(Result::err).unwrap_or(ExitCode::SUCCESS))
}

/// Prints the logs of the named or selected deleted pods, or lists all of them.
async fn print_deleted(session: &Session, flags: &LogsFlags) -> Result<ExitCode, Failure> {
    let name = match flags.target.as_deref().map(|target| target.split_once('/').unwrap_or(("pod", target))) {
        None => ALL_PODS,
        Some(("pod" | "pods" | "po", name)) if !name.is_empty() && name != ALL_PODS => name,
        Some(_) => return Err(Failure::usage("--deleted takes the name of a pod; select a workload's pods with -l")),
    };
    let mut pods = deleted::list(session, name, flags.selector.as_deref().unwrap_or_default()).await?;
    pods.retain(|pod| flags.uid.as_ref().is_none_or(|uid| *uid == text(pod, "/uid")));
    let print_pod = async |pod: &Value| {
        let query = format!("deleted=true&uid={}&node={}&", escape(&text(pod, "/uid")), escape(&text(pod, "/node")));
        print(session, flags, &text(pod, "/name"), &query).await
    };
    if flags.target.is_some() {
        let missing =
            || format!("no logs of a deleted pod {name:?} are retained; `shoal logs --deleted` lists the pods");
        let newest = pods.first().ok_or_else(|| Failure::new(missing()))?;
        if pods.len() > 1 {
            eprintln!("{} deleted pods have this name; showing the newest. Select another with --uid.", pods.len());
        }
        return print_pod(newest).await.map(|()| ExitCode::SUCCESS);
    }
    let mut code = ExitCode::SUCCESS;
    if pods.is_empty() {
        eprintln!("No logs of deleted pods found in {} namespace.", session.namespace);
    } else if flags.selector.is_none() {
        print!("{}", deleted::table(&pods, system::now()));
    } else {
        for pod in pods.iter().rev() {
            if let Err(failure) = print_pod(pod).await {
                code = failure.context(&format!("pod/{}", text(pod, "/name"))).report();
            }
        }
    }
    Ok(code)
}

/// Prints one log. `query` holds further parameters, each followed by `&`.
pub async fn print(session: &Session, flags: &LogsFlags, pod: &str, query: &str) -> Result<(), Failure> {
    let request = client::request(Method::GET, &path(session, flags, pod, query), "*/*", None)?;
    let stream = session.client.request_stream(request).await.map_err(|error| session.explain(error))?;
    let mut stream = std::pin::pin!(stream.compat());
    if flags.selector.is_none() && !flags.prefix {
        let mut out = tokio::io::stdout();
        tokio::io::copy(&mut stream, &mut out).await?;
        return Ok(out.flush().await?);
    }
    // Whole lines are written, so that the output of several pods does not mix within a line.
    let prefix = if flags.prefix { format!("[pod/{pod}] ") } else { String::new() };
    loop {
        let mut line = prefix.clone().into_bytes();
        if stream.as_mut().take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await? == 0 {
            return Ok(());
        }
        if !line.ends_with(b"\n") {
            line.push(b'\n');
        }
        std::io::Write::write_all(&mut std::io::stdout(), &line)?;
    }
}

/// Lists the pods of the session's namespace that match a label selector.
pub async fn list_pods(session: &Session, selector: &str) -> Result<Value, Failure> {
    let namespace = escape(&session.namespace);
    session.get(&format!("/api/v1/namespaces/{namespace}/pods?labelSelector={}", escape(selector)), JSON).await
}

/// Lists the pods that a workload or Service selects. `target` names it in errors.
pub async fn pods_of(session: &Session, target: &str, object: &Value) -> Result<Vec<Value>, Failure> {
    let mut selector = at(object, "/spec/selector").clone();
    if selector.get("matchLabels").is_none() && selector.get("matchExpressions").is_none() {
        selector = serde_json::json!({ "matchLabels": selector });
    }
    let selector: meta::LabelSelector = serde_json::from_value(selector)?;
    let labels = selector.match_labels.into_iter().flatten().map(|(key, value)| (key, Operator::In(vec![value])));
    let expressions = selector.match_expressions.into_iter().flatten();
    let expressions = expressions.map(|one| (one.key, Operator::named(&one.operator, one.values.unwrap_or_default())));
    let requirements = labels.chain(expressions).map(|(key, operator)| Requirement { key, operator }).collect();
    let selector = LabelSelector { requirements };
    if selector.is_empty() {
        return Err(Failure::new(format!("{target} selects no pods")));
    }
    Ok(items(&list_pods(session, &selector.to_string()).await?, "items").to_vec())
}

fn path(session: &Session, flags: &LogsFlags, pod: &str, query: &str) -> String {
    let mut path = format!("/api/v1/namespaces/{}/pods/{}/log?{query}", escape(&session.namespace), escape(pod));
    let mut add = |name: &str, value: &str| path.push_str(&format!("{name}={}&", escape(value)));
    if let Some(container) = &flags.container {
        add("container", container);
    }
    for (name, set) in [("follow", flags.follow), ("previous", flags.previous), ("timestamps", flags.timestamps)] {
        if set {
            add(name, "true");
        }
    }
    if let Some(tail) = flags.tail.or(flags.selector.is_some().then_some(SELECTOR_TAIL)) {
        add("tailLines", &tail.to_string());
    }
    if let Some(since) = flags.since {
        add("sinceSeconds", &duration::whole_seconds(since).to_string());
    }
    path.truncate(path.len() - 1);
    path
}

/// The pod that a word means: its name, or the newest running one of `deployment/NAME` and the like.
pub async fn find_pod(session: &Session, target: &str) -> Result<String, Failure> {
    let Some((kind, name)) = target.split_once('/') else { return Ok(target.to_string()) };
    let served = resources::discover(session).await?;
    let resource = resources::one(&served, kind)?;
    if resource.kind == "Pod" {
        return Ok(name.to_string());
    }
    let object = session.get(&resource.path(Some(&session.namespace), Some(name)), JSON).await?;
    let pods = pods_of(session, target, &object).await?;
    let rank = |pod: &&Value| {
        let leaving = pod.pointer("/metadata/deletionTimestamp").is_some();
        (!leaving, text(pod, "/status/phase") == "Running", text(pod, "/metadata/creationTimestamp"))
    };
    let best = pods.iter().max_by_key(rank);
    best.map(|pod| text(pod, "/metadata/name")).ok_or_else(|| Failure::new(format!("{target} has no pods")))
}

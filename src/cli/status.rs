//! `shoal status`: a verdict on the cluster's health, the applications with problems, then the details of the local
//! node or of the cluster.

mod applications;
mod directories;
pub mod endpoint;
mod legacy;

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::process::ExitCode;

use serde::Serialize;
use serde_json::Value;

use self::applications::ApplicationHealth;
use self::endpoint::NodeEndpoint;
use super::arguments::StatusFlags;
use super::client::{self, JSON, Session};
use super::failure::{FAILED, Failure};
use super::{actors, logging};
use crate::terminal::escape;
use shoal_actors::node::member_check::out::OutRecord;
use shoal_plan::cluster::status::{ClusterHealth, HealthVerdict, NodeSummary, StatusReport, TaskSummary};
use shoal_world::clock::{Clock as _, SystemClock};

/// The exit code of `--check` without a quorum; 2 stands for a usage error.
const NO_QUORUM: u8 = 3;
const GREEN: u8 = 32;
const RED: u8 = 31;

/// The output of `-o json`.
#[derive(Serialize)]
struct JsonOutput<'a> {
    #[serde(flatten)]
    report: Option<&'a StatusReport>,
    applications: Value,
}

/// Prints the status. With `--check` the exit code follows the verdict; without it, the command
/// fails if a node in the text output is not Ready.
pub fn run(flags: &StatusFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let endpoint = match client::own_node_first(&flags.client)? {
            Some(node) => match OutRecord::load(&node.data) {
                Some(record) => return print_out(&record.report(&node.name), flags),
                None => NodeEndpoint::Socket(node.run),
            },
            None => NodeEndpoint::Api(Session::open(&flags.client).await?),
        };
        let (report, apps) = tokio::join!(endpoint.status(), ApplicationHealth::fetch(&endpoint, flags.check_apps));
        let report = match (report, &endpoint) {
            (Err(failure), NodeEndpoint::Api(session)) if is_forbidden(&failure) && apps.is_checked() => {
                return print_without_cluster(session, &apps, flags, failure).await;
            }
            (report, _) => report?,
        };
        let is_local = matches!(endpoint, NodeEndpoint::Socket(_));
        let shown: Vec<_> = report.nodes.iter().filter(|node| !is_local || node.name == report.quorum.me).collect();
        match flags.output {
            Some(_) => print_json(Some(&report), &apps)?,
            // Scripts read the table of controllers.
            None => print(&report, &apps, &shown, flags.controllers || !std::io::stdout().is_terminal()),
        }
        let all_ready = !shown.is_empty() && shown.iter().all(|node| node.ready);
        Ok(ExitCode::from(match (flags.check || flags.check_apps, report.verdict.health) {
            (true, ClusterHealth::Healthy) if flags.check_apps && !apps.passes_check() => FAILED,
            (true, ClusterHealth::Healthy) => 0,
            (true, ClusterHealth::NoQuorum) => NO_QUORUM,
            (false, _) if all_ready || flags.output.is_some() => 0,
            _ => FAILED,
        }))
    })
}

/// The status for a user who may read only some namespaces. `--check` fails, because there is no verdict.
async fn print_without_cluster(
    session: &Session,
    apps: &ApplicationHealth,
    flags: &StatusFlags,
    forbidden: Failure,
) -> Result<ExitCode, Failure> {
    let path = format!("/api/v1/namespaces/{}/pods", client::escape(&session.namespace));
    let pods = session.get(&path, JSON).await;
    // A monitor that has lost its permissions must not report success.
    if pods.is_err() && apps.is_empty() {
        return Err(forbidden);
    }
    if flags.output.is_some() {
        print_json(None, apps)?;
    } else {
        println!("Status    unknown: you have no permission to read the health of the cluster");
        println!("{}\nAPI       {}", apps.to_text(), session.url());
        if let Ok(list) = pods {
            let tally = legacy::count_pods(&list);
            println!("Pods      {} in namespace {}", pod_counts(&tally.phases, tally.crashing), session.namespace);
        }
    }
    if flags.check {
        return Err(Failure::new("--check needs permission to list all nodes and pods; use --check-apps instead"));
    }
    Ok(ExitCode::from(if flags.check_apps && !apps.passes_check() { FAILED } else { 0 }))
}

fn print_json(report: Option<&StatusReport>, apps: &ApplicationHealth) -> Result<(), Failure> {
    std::println!("{}", serde_json::to_string_pretty(&JsonOutput { report, applications: apps.to_json() })?);
    Ok(())
}

/// A node that is out of its cluster has only a verdict.
fn print_out(report: &StatusReport, flags: &StatusFlags) -> Result<ExitCode, Failure> {
    match flags.output {
        Some(_) => std::println!("{}", serde_json::to_string_pretty(report)?),
        None => print_verdict(&report.verdict),
    }
    Ok(ExitCode::from(if flags.output.is_some() && !flags.check && !flags.check_apps { 0 } else { FAILED }))
}

fn print(report: &StatusReport, apps: &ApplicationHealth, nodes: &[&NodeSummary], all_controllers: bool) {
    print_verdict(&report.verdict);
    directories::print_single_copies(report);
    println!("{}", apps.to_text());
    println!("API       {} (Kubernetes {})", report.api, report.kubernetes_version);
    println!("Program   shoal {}", env!("CARGO_PKG_VERSION"));
    nodes.iter().for_each(|node| print_node(node));
    if !report.members.is_empty() {
        let by_state = ["alive", "suspect", "dead", "left"].into_iter();
        let counts: Vec<_> =
            by_state.filter_map(|state| Some(format!("{} {state}", report.members.get(state)?))).collect();
        println!("Members   {}", counts.join(", "));
    }
    println!("Pods      {}", pod_counts(&report.pods, report.crashing_pods));
    println!("Store     revision {}", report.quorum.revision);
    if let Some(events) = &report.events {
        let orderer = events.orderer.as_deref().unwrap_or("no node");
        println!("Events    {}, {} KiB, ordered by {orderer}", events.objects, events.bytes.div_ceil(1024));
    }
    if let Some(kinds) = counts(&report.without_effect) {
        println!("No effect {kinds}: stored, but not implemented");
    }
    super::admission::print_status(&report.admission);
    directories::print(report);
    report.settings.iter().for_each(|notice| println!("Setting   {notice}"));
    report.only_links.iter().for_each(|link| println!("Network   {link}"));
    let notes = report.network.iter().filter(|warning| !report.verdict.reasons.contains(warning));
    notes.for_each(|warning| println!("Network   {warning}"));
    report.audit.iter().for_each(|notice| println!("Audit     {notice}"));
    report.exemptions.iter().for_each(|exemption| println!("Exempt    {exemption}"));
    task_lines(&report.tasks).iter().for_each(|line| println!("{line}"));
    if !report.quorum.me.is_empty() {
        actors::print(&report.quorum, all_controllers, SystemClock.now());
    }
}

fn print_verdict(verdict: &HealthVerdict) {
    let mut reasons = verdict.reasons.iter();
    let first = reasons.next().map_or("", String::as_str);
    let headline = match verdict.health {
        ClusterHealth::Healthy => coloured("healthy", GREEN),
        ClusterHealth::Degraded => format!("{}: {}", coloured("degraded", RED), escape(&first)),
        ClusterHealth::NoQuorum => coloured(first, RED),
    };
    std::println!("Status    {headline}");
    reasons.for_each(|reason| println!("          {reason}"));
}

fn print_node(node: &NodeSummary) {
    let mut states = vec![if node.ready { coloured("Ready", GREEN) } else { coloured("NotReady", RED) }];
    states.extend(node.pressure.iter().map(|pressure| coloured(pressure, RED)));
    let [name, runtime, kernel] = [&node.name, &node.runtime, &node.kernel].map(|text| escape(text));
    std::println!("Node      {name} {}, {runtime}, kernel {kernel}", states.join(", "));
    if let Some(why) = &node.why_not_ready {
        println!("          {why}");
    }
}

/// A summary, then each task that fails or was restarted.
fn task_lines(tasks: &[TaskSummary]) -> Vec<String> {
    if tasks.is_empty() {
        return Vec::new();
    }
    let summary = format!("Tasks     {} of {} running", tasks.iter().filter(|task| task.up).count(), tasks.len());
    let details = tasks.iter().filter(|task| task.failing || task.restarts > 0).map(|task| {
        let state = match (task.up, task.failing) {
            (false, _) => "DOWN",
            (true, true) => "FAILING",
            (true, false) => "running",
        };
        let failure = task.last_failure.as_deref().unwrap_or("unknown");
        format!("          {} {state}, {} restarts, last failure: {failure}", task.name, task.restarts)
    });
    [summary].into_iter().chain(details).collect()
}

/// `2 Running, 1 crashing`. In `phases`, the crashing pods count as Running.
fn pod_counts(phases: &BTreeMap<String, usize>, crashing: usize) -> String {
    let mut states = phases.clone();
    if let Some(running) = states.get_mut("Running") {
        *running = running.saturating_sub(crashing);
    }
    states.insert("crashing".to_owned(), crashing);
    states.retain(|_, count| *count > 0);
    counts(&states).unwrap_or_else(|| "none".into())
}

fn is_forbidden(failure: &Failure) -> bool {
    failure.message().starts_with("server error (Forbidden)")
}

/// `1 Pending, 3 Running`; `None` if there is nothing to count.
fn counts(by_name: &BTreeMap<String, usize>) -> Option<String> {
    let counts: Vec<String> = by_name.iter().map(|(name, count)| format!("{count} {name}")).collect();
    (!counts.is_empty()).then(|| counts.join(", "))
}

fn coloured(text: &str, colour: u8) -> String {
    let text = escape(&text);
    if logging::colours_stdout() { format!("\x1b[{colour}m{text}\x1b[0m") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crashing_pods_are_not_counted_as_running() {
        let phases = BTreeMap::from([("Running".to_owned(), 2)]);
        let texts = [0, 1, 2].map(|crashing| pod_counts(&phases, crashing));
        assert_eq!(texts, ["2 Running", "1 Running, 1 crashing", "2 crashing"]);
    }

    #[test]
    fn only_tasks_that_have_failed_are_listed() {
        let task = |name: &str, up: bool, restarts| TaskSummary {
            name: name.into(),
            up,
            failing: !up,
            restarts,
            last_failure: Some("broken".into()),
        };
        let expected = [
            "Tasks     2 of 3 running",
            "          b DOWN, 4 restarts, last failure: broken",
            "          c running, 1 restarts, last failure: broken",
        ];
        assert_eq!(task_lines(&[task("a", true, 0), task("b", false, 4), task("c", true, 1)]), expected);
    }
}

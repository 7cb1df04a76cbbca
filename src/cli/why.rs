//! `shoal why`: the scheduler's filters and scores for one pod.

use std::process::ExitCode;

use super::arguments::planning::WhyFlags;
use super::client::{self, Session, snapshot};
use super::failure::Failure;
use super::get::table::ObjectTable;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::scheduler::SOURCES;
use shoal_plan::scheduler::explain::{FilterOutcome, NodeScore, explain};

/// Nodes whose scores are printed.
const BEST: usize = 5;

/// Runs the command.
pub fn run(flags: &WhyFlags) -> Result<ExitCode, Failure> {
    let name = match flags.pod.split_once('/') {
        None => &flags.pod,
        Some(("pod" | "pods" | "po", name)) => name,
        Some(_) => return Err(Failure::new("only pods are scheduled: shoal why pod/NAME")),
    };
    client::run(async {
        let session = Session::open(&flags.client).await?;
        let snapshot = snapshot::read(&session, SOURCES.iter().copied()).await?;
        let missing = || Failure::new(format!("there is no pod {name:?} in namespace {:?}", session.namespace));
        let pod = snapshot.get(&ObjectKey::new(id::PODS, &session.namespace, name)).ok_or_else(missing)?;
        let why = explain(pod, &snapshot).map_err(|error| Failure::new(error.to_string()))?;
        match (pod.pod_node(), &why.held) {
            (Some(node), _) => println!("pod/{name} is on {node}. If it were placed now:"),
            (None, Some(held)) => println!("pod/{name} is not scheduled: {held}. Otherwise:"),
            (None, None) => println!("pod/{name} has no node."),
        }
        let nodes = why.feasible.len() + why.filters.iter().map(|filter| filter.refused).sum::<usize>();
        println!("\n{}\n{} of {nodes} nodes fit.", filters(&why.filters), why.feasible.len());
        if !why.feasible.is_empty() {
            print!("\n{}", scores(&why.feasible));
        }
        Ok(ExitCode::SUCCESS)
    })
}

fn filters(filters: &[FilterOutcome]) -> String {
    let row = |one: &FilterOutcome| vec![one.name.to_owned(), one.refused.to_string(), one.reasons.join(", ")];
    ObjectTable::plain(&["filter", "took out", "why"], filters.iter().map(row).collect()).render(false)
}

fn scores(feasible: &[NodeScore]) -> String {
    let row = |one: &NodeScore| {
        let parts: Vec<String> = one.parts.iter().map(|(plugin, score)| format!("{plugin}={score}")).collect();
        vec![one.node.clone(), one.total.to_string(), parts.join(" ")]
    };
    ObjectTable::plain(&["node", "score", "by plugin"], feasible.iter().take(BEST).map(row).collect()).render(false)
}

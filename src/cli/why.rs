//! `shoal why`: the scheduler's filters and scores for one pod.

use std::process::ExitCode;

use super::arguments::planning::WhyFlags;
use super::client::{self, Session, snapshot};
use super::failure::Failure;
use super::get::table::ObjectTable;
use shoal_api::handlers::cluster_admin::explain::WhyRequest;
use shoal_controllers::scheduler::{SOURCES, explain};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::explain::PlacementReport;

/// Runs the command.
pub fn run(flags: &WhyFlags) -> Result<ExitCode, Failure> {
    let name = match flags.pod.split_once('/') {
        None => &flags.pod,
        Some(("pod" | "pods" | "po", name)) => name,
        Some(_) => return Err(Failure::new("only pods are scheduled: shoal why pod/NAME")),
    };
    let why = client::run(async { report(&Session::open(&flags.client).await?, name).await })?;
    match (&why.node, &why.held) {
        (Some(node), _) => println!("pod/{name} is on {node}. If it were placed now:"),
        (None, Some(held)) => println!("pod/{name} is not scheduled: {held}. Otherwise:"),
        (None, None) => println!("pod/{name} has no node."),
    }
    let nodes = why.feasible + why.filters.iter().map(|(_, rejected, _)| rejected).sum::<usize>();
    let filters =
        why.filters.into_iter().map(|(name, count, reasons)| vec![name, count.to_string(), reasons.join(", ")]);
    let filters = ObjectTable::plain(&["filter", "rejected", "reasons"], filters.collect()).render(false);
    println!("\n{filters}\n{} of {nodes} nodes fit.", why.feasible);
    if !why.scores.is_empty() {
        let scores = why.scores.into_iter().map(|(node, total, parts)| vec![node, total.to_string(), parts.join(" ")]);
        print!("\n{}", ObjectTable::plain(&["node", "score", "by plugin"], scores.collect()).render(false));
    }
    Ok(ExitCode::SUCCESS)
}

async fn report(session: &Session, name: &str) -> Result<PlacementReport, Failure> {
    let Ok(snapshot) = snapshot::read_if_allowed(session, SOURCES.iter().copied()).await? else {
        let request = WhyRequest { namespace: session.namespace.clone(), pod: name.to_owned() };
        return snapshot::explain_on_server(session, "why", &request).await;
    };
    let missing = || Failure::new(format!("there is no pod {name:?} in namespace {:?}", session.namespace));
    let pod = snapshot.get(&ObjectKey::new(id::PODS, &session.namespace, name)).ok_or_else(missing)?;
    explain::report(pod, &snapshot).map_err(|error| Failure::new(error.to_string()))
}

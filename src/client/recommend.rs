//! `shoal recommend`: the requests that the usage history suggests for each container.

use std::process::ExitCode;

use serde_json::Value;

use super::arguments::planning::RecommendFlags;
use super::client::{self, Session};
use super::failure::Failure;
use super::get::table::ObjectTable;
use shoal_model::well_known::HISTORY_API_VERSION;

/// The singular and the short name of each built-in kind that can have a recommendation.
const KINDS: [(&str, &str); 9] = [
    ("deployment", "deploy"),
    ("statefulset", "sts"),
    ("daemonset", "ds"),
    ("replicaset", "rs"),
    ("replicationcontroller", "rc"),
    ("cronjob", "cj"),
    ("job", "job"),
    ("pod", "po"),
    ("node", "no"),
];

/// Runs the command.
pub fn run(flags: &RecommendFlags) -> Result<ExitCode, Failure> {
    let name = flags.workload.as_deref().map(object_name).transpose()?;
    let found: Value = client::run(async {
        let session = Session::open(&flags.client).await?;
        let scope = if flags.all_namespaces {
            String::new()
        } else {
            format!("/namespaces/{}", client::escape(&session.namespace))
        };
        let name = name.map_or_else(Default::default, |name| format!("/{}", client::escape(&name)));
        let accept = if flags.output.is_some() { client::JSON } else { client::TABLE };
        session.get(&format!("/apis/{HISTORY_API_VERSION}{scope}/recommendations{name}"), accept).await
    })?;
    match flags.output.as_deref() {
        Some("json") => std::println!("{found:#}"),
        Some(_) => std::print!("{}", serde_saphyr::to_string(&found)?),
        None => print_table(&found, flags.all_namespaces),
    }
    Ok(ExitCode::SUCCESS)
}

fn print_table(found: &Value, with_namespace: bool) {
    let mut table = ObjectTable::new(false, with_namespace);
    table.add(found);
    if table.is_empty() {
        eprintln!("No workloads found.");
        return;
    }
    print!("{}", table.render(false));
    let rows = client::resources::items(found, "rows");
    let has = |confidence: &str| {
        rows.iter().any(|row| client::resources::items(row, "cells").last().and_then(Value::as_str) == Some(confidence))
    };
    if has("None") {
        eprintln!("Confidence None: a container must run for 5 minutes before it gets a recommendation.");
    }
    if has("Low") {
        eprintln!("Confidence Low: less than a day of history may lack the daily peak.");
    }
}

/// `deploy/web` becomes `deployment.web`.
fn object_name(workload: &str) -> Result<String, Failure> {
    let parts = workload.split_once(['/', '.']).filter(|(kind, name)| !kind.is_empty() && !name.is_empty());
    let (kind, name) = parts.ok_or_else(|| Failure::new("name the workload as KIND/NAME, such as deployment/web"))?;
    let kind = kind.to_lowercase();
    let known = KINDS.into_iter().find(|(singular, short)| kind.strip_suffix('s') == Some(singular) || kind == *short);
    Ok(format!("{}.{name}", known.map_or(kind.as_str(), |(singular, _)| singular)))
}

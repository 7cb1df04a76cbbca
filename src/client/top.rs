//! `shoal top`: current usage from `metrics.k8s.io`, in the columns of `kubectl top`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::process::ExitCode;

use serde_json::Value;

use crate::arguments::workloads::{TopFlags, TopResource};
use crate::client::{self, JSON, Session, escape};
use crate::failure::Failure;
use crate::get::table::ObjectTable;
use shoal_document::pointer::{at, list, text};
use shoal_model::{CollectTree as _, Quantity, SharedSort as _};

const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";
const UNKNOWN: &str = "<unknown>";

#[derive(Clone, Copy, Default)]
struct Amounts {
    cpu_millis: i64,
    memory_bytes: i64,
}

/// Runs the command.
pub fn run(flags: &TopFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let session = Session::open(&flags.client).await?;
        let mut table = if flags.resource == TopResource::Nodes {
            let nodes = fetch(&session, flags, "/api/v1/nodes").await?;
            node_table(&nodes, &fetch(&session, flags, &format!("{METRICS}/nodes")).await?, flags)
        } else {
            let namespace = format!("/namespaces/{}", escape(&session.namespace));
            let scope = if flags.all_namespaces { "" } else { namespace.as_str() };
            pod_table(&fetch(&session, flags, &format!("{METRICS}{scope}/pods")).await?, flags)
        };
        if table.is_empty() {
            eprintln!("No metrics found. They appear shortly after a pod or node starts running.");
        } else {
            print!("{}", table.render(flags.no_headers));
        }
        Ok(ExitCode::SUCCESS)
    })
}

impl Amounts {
    /// Adds up the resource lists at `pointer` in all `items`.
    fn sum(items: &[Value], pointer: &str) -> Self {
        let total = |resource: &str| -> Quantity {
            items.iter().filter_map(|item| Quantity::parse(text(at(item, pointer), resource))).sum()
        };
        Self { cpu_millis: total("/cpu").millis(), memory_bytes: total("/memory").units() }
    }

    fn cells(self) -> [String; 2] {
        [format!("{}m", self.cpu_millis), format!("{}Mi", self.memory_bytes >> 20)]
    }
}

async fn fetch(session: &Session, flags: &TopFlags, path: &str) -> Result<Vec<Value>, Failure> {
    if let Some(name) = &flags.name {
        return Ok(vec![session.get(&format!("{path}/{}", escape(name)), JSON).await?]);
    }
    let selector = escape(flags.selector.as_deref().unwrap_or_default());
    Ok(list(&session.get(&format!("{path}?labelSelector={selector}"), JSON).await?, "/items").to_vec())
}

fn pod_table(pods: &[Value], flags: &TopFlags) -> ObjectTable {
    let mut rows = Vec::new();
    for pod in pods {
        let mut add_row = |containers: &[Value], container: Option<&str>| {
            let namespace = flags.all_namespaces.then(|| text(pod, "/metadata/namespace"));
            let names = [namespace, Some(text(pod, "/metadata/name")), container];
            let used = Amounts::sum(containers, "/usage");
            let cells: Vec<_> = names.into_iter().flatten().map(str::to_owned).chain(used.cells()).collect();
            rows.push((used, cells));
        };
        if flags.containers {
            for container in list(pod, "/containers") {
                add_row(std::slice::from_ref(container), Some(text(container, "/name")));
            }
        } else {
            add_row(list(pod, "/containers"), None);
        }
    }
    let scope = [flags.all_namespaces.then_some("namespace"), flags.containers.then_some("pod")];
    let columns: Vec<_> = scope.into_iter().flatten().chain(["name", "cpu(cores)", "memory(bytes)"]).collect();
    sorted_table(&columns, rows, flags)
}

/// Percentages are of the allocatable resources. A node without metrics keeps its row.
fn node_table(nodes: &[Value], metrics: &[Value], flags: &TopFlags) -> ObjectTable {
    let metrics: BTreeMap<_, _> = metrics.iter().map(|node| (text(node, "/metadata/name"), node)).collect_tree();
    let row = |node: &Value| {
        let name = text(node, "/metadata/name");
        let Some(&found) = metrics.get(name) else {
            return (Amounts::default(), [name, UNKNOWN, UNKNOWN, UNKNOWN, UNKNOWN].map(str::to_owned).to_vec());
        };
        let used = Amounts::sum(std::slice::from_ref(found), "/usage");
        let total = Amounts::sum(std::slice::from_ref(node), "/status/allocatable");
        let [cpu, memory] = used.cells();
        let cpu_share = percent(used.cpu_millis, total.cpu_millis);
        (used, vec![name.to_owned(), cpu, cpu_share, memory, percent(used.memory_bytes, total.memory_bytes)])
    };
    let columns = ["name", "cpu(cores)", "cpu(%)", "memory(bytes)", "memory(%)"];
    sorted_table(&columns, nodes.iter().map(row).collect(), flags)
}

/// Rows of equal usage keep the server's order, which is by name.
fn sorted_table(columns: &[&str], mut rows: Vec<(Amounts, Vec<String>)>, flags: &TopFlags) -> ObjectTable {
    if let Some(resource) = &flags.sort_by {
        rows.shared_sort_by_key(|(used, _)| {
            Reverse(if resource == "cpu" { used.cpu_millis } else { used.memory_bytes })
        });
    }
    ObjectTable::plain(columns, rows.into_iter().map(|(_, cells)| cells).collect())
}

fn percent(used: i64, total: i64) -> String {
    used.saturating_mul(100).checked_div(total).map_or_else(|| UNKNOWN.to_owned(), |share| format!("{share}%"))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use serde_json::json;

    use super::*;
    use crate::command::ClientCommand;

    fn flags(line: &str) -> TopFlags {
        let ClientCommand::Top(flags) = ClientCommand::parse_from(line.split(' ')) else { panic!("{line}") };
        flags
    }

    fn words(mut table: ObjectTable) -> String {
        table.render(true).split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn top_sums_and_sorts_containers() {
        let container = |cpu: &str, memory: &str| json!({ "name": "c", "usage": { "cpu": cpu, "memory": memory } });
        let pod =
            |name: &str, all: &[Value]| json!({ "metadata": { "name": name, "namespace": "n" }, "containers": all });
        let pods =
            [pod("a", &[container("9000000n", "2048Ki"), container("1m", "1Gi")]), pod("b", &[container("1", "3Mi")])];
        for (line, expected) in [
            ("shoal top", "a 10m 1026Mi b 1000m 3Mi"),
            ("shoal top po -A --sort-by cpu", "n b 1000m 3Mi n a 10m 1026Mi"),
            ("shoal top pod --containers --sort-by memory", "a c 1m 1024Mi b c 1000m 3Mi a c 9m 2Mi"),
        ] {
            assert_eq!(words(pod_table(&pods, &flags(line))), expected);
        }
    }

    #[test]
    fn top_lists_nodes_without_metrics() {
        let status = json!({ "allocatable": { "cpu": "2", "memory": "1Gi" } });
        let nodes = ["a", "b"].map(|name| json!({ "metadata": { "name": name }, "status": status }));
        let metrics = [json!({ "metadata": { "name": "a" }, "usage": { "cpu": "500m", "memory": "512Mi" } })];
        let table = node_table(&nodes, &metrics, &flags("shoal top nodes"));
        assert_eq!(words(table), "a 500m 25% 512Mi 50% b <unknown> <unknown> <unknown> <unknown>");
    }
}

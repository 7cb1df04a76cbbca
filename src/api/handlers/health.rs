//! `/healthz`, `/livez`, `/readyz`: named checks, one by one or all together.

pub mod tasks;

use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};

use http::{Response, StatusCode};

use crate::codec::answer;
use crate::request::body::Body;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::ObjectKey;
use shoal_registry::Registry;
use shoal_registry::query::Query;
use shoal_store::Store;

const PLAIN: &str = "text/plain; charset=utf-8";
/// The readiness check that fails while a supervised task is down or fails repeatedly.
const TASKS: &str = "tasks";
/// The namespaces that a new cluster creates. Clients expect them as soon as it is ready.
const SYSTEM_NAMESPACES: [&str; 4] = ["default", "kube-node-lease", "kube-public", "kube-system"];

/// The state of the readiness checks.
#[derive(Default)]
pub struct Readiness {
    has_seen_namespaces: AtomicBool,
}

impl Readiness {
    /// Whether the system namespaces have existed. The check never fails again: `kube-node-lease` can be deleted, and
    /// that must not take every node out of its load balancer. A worker's store has only the objects of its own pods.
    fn namespaces_created(&self, store: &Store) -> bool {
        let exists = |name: &&str| store.get(&ObjectKey::new(id::NAMESPACES, "", name)).is_some();
        let created = self.has_seen_namespaces.load(Ordering::Relaxed) || SYSTEM_NAMESPACES.iter().all(exists);
        self.has_seen_namespaces.fetch_or(created, Ordering::Relaxed);
        created || store.is_worker()
    }
}

/// Answers a health path: `/<endpoint>` or `/<endpoint>/<check>`.
pub fn serve(path: &str, query: &Query, registry: &Registry, readiness: &Readiness) -> Result<Response<Body>, Status> {
    let mut parts = path.split('/').filter(|part| !part.is_empty());
    let (endpoint, single) = (parts.next().unwrap_or_default(), parts.next());
    let excluded: Vec<&str> = query.all("exclude").collect();
    let (mut checks, failing_tasks) = run_checks(endpoint, registry, readiness);
    let unknown = excluded.iter().filter(|name| checks.iter().all(|(known, _)| known != **name));
    let unknown: Vec<String> = unknown.map(|name| format!("{name:?}")).collect();
    checks.retain(|(name, _)| !excluded.contains(&name.as_str()) && single.is_none_or(|single| single == name));
    if checks.is_empty() && single.is_some() {
        return Err(Status::new(Reason::NotFound, "the server could not find the requested resource"));
    }
    let passed = checks.iter().all(|(_, passed)| *passed);
    let verbose = query.has("verbose");
    let mut response = answer::response(PLAIN, text(endpoint, &checks, &unknown, &failing_tasks, verbose));
    if !passed {
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    }
    Ok(response)
}

/// The page `/metrics/slis`: the current result of every check.
pub fn slis(registry: &Registry, readiness: &Readiness) -> String {
    let mut page =
        "# HELP kubernetes_healthcheck 1 if a health check passes.\n# TYPE kubernetes_healthcheck gauge\n".to_owned();
    for endpoint in ["healthz", "livez", "readyz"] {
        for (name, passed) in run_checks(endpoint, registry, readiness).0 {
            // Writing to a string cannot fail.
            let _ = writeln!(page, "kubernetes_healthcheck{{name={name:?},type={endpoint:?}}} {}", u8::from(passed));
        }
    }
    page
}

/// Returns the name and the result of each check of `endpoint`, and the names of the failing tasks.
fn run_checks(endpoint: &str, registry: &Registry, readiness: &Readiness) -> (Vec<(String, bool)>, Vec<String>) {
    let mut checks = vec![("ping".to_owned(), true), ("store".to_owned(), !registry.store().stats().disk_full)];
    let mut failing_tasks = Vec::new();
    if endpoint == "readyz" {
        checks.push(("namespaces".to_owned(), readiness.namespaces_created(registry.store())));
        let all = tasks::summaries(&registry.world().tasks).into_iter();
        failing_tasks.extend(all.filter(|task| task.failing).map(|task| task.name));
        checks.push((TASKS.to_owned(), failing_tasks.is_empty()));
    }
    (checks, failing_tasks)
}

fn text(
    endpoint: &str,
    checks: &[(String, bool)],
    unknown: &[String],
    failing_tasks: &[String],
    verbose: bool,
) -> String {
    let passed = checks.iter().all(|(_, passed)| *passed);
    if passed && !verbose {
        return "ok".to_owned();
    }
    let line = |(name, passed): &(String, bool)| {
        // Anonymous clients can read this, so it has the names of tasks but not their errors.
        let reason = if name == TASKS { failing_tasks.join(", ") } else { "reason withheld".to_owned() };
        if *passed { format!("[+]{name} ok\n") } else { format!("[-]{name} failed: {reason}\n") }
    };
    let mut lines: String = checks.iter().map(line).collect();
    if !unknown.is_empty() {
        lines += &format!("warn: some health checks cannot be excluded: no matches for {}\n", unknown.join(","));
    }
    format!("{lines}{endpoint} check {}\n", if passed { "passed" } else { "failed" })
}

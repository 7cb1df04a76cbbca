//! The scenario `workloads`: Jobs, StatefulSets, DaemonSets, budgets and quotas on a whole node that crashes.
//!
//! Rooms: `users` what is asked for, `audit` the invariants, judged at every change of the store, `faults` planted faults.

mod audit;
pub mod faults;
mod users;

use std::time::Duration;

use rand::SeedableRng as _;

use self::audit::WorkloadAudit;
use self::faults::PlantedFault;
use crate::home::Home;
use crate::life::{LifeEnd, in_own_runtime};
use crate::run::{Breach, Options, TAIL, lives};
use crate::trace::Trace;
use shoal_world::entropy::Rng;

/// A cluster without a write for this long is at rest: longer than any back-off that the users' pods can reach.
const QUIET: Duration = Duration::from_mins(6);

/// Runs; gives what was judged, in words, and the trace.
pub fn run(options: Options, planted: Option<&'static PlantedFault>) -> (Result<String, Breach>, String) {
    let mut home = Home::new(options.seed);
    home.planted = planted;
    let (trace, mut audit) = (Trace::new(home.clock.clone()), WorkloadAudit::default());
    let live = |nth, end| in_own_runtime(&home, nth, Box::pin(life(&home, &mut audit, &trace, nth, end)));
    let outcome = lives(&home, options, &trace, live)
        .and_then(|lives| Ok(format!("{lives} process starts, {}", audit.at_rest()?)));
    (outcome.map_err(|what| Breach { what, tail: trace.tail(TAIL) }), trace.text())
}

async fn life(home: &Home, audit: &mut WorkloadAudit, trace: &Trace, nth: u64, end: LifeEnd) -> Result<(), String> {
    trace.note(format!("process {nth} starts, to end by {end:?}"));
    let Some(node) = home.start().await? else { return Ok(()) };
    let work = async {
        // Quotas need the feature level that a quorum's controller would set. It fails only with the disk, and so does the node.
        let _ = node.store.raise_level().await;
        match end {
            LifeEnd::Crash(after) => {
                let rng = Rng::seed_from_u64(home.seed.rotate_left(17) ^ nth);
                let _ = tokio::time::timeout(after, users::work(&node.client, trace, rng)).await;
                Ok(())
            }
            LifeEnd::Converge(within) => {
                users::stop(&node.client).await;
                let rest = async {
                    let mut seen = None;
                    while seen.replace(node.store.revision()) != Some(node.store.revision()) {
                        tokio::time::sleep(QUIET).await;
                    }
                };
                tokio::time::timeout(within, rest)
                    .await
                    .map_err(|_| format!("the cluster did not converge within {within:?}"))?;
                users::relabel(&node.client).await?;
                node.expect_nothing_to_do().await
            }
        }
    };
    tokio::select! {
        biased;
        Err(breach) = audit.follow(&node.store, home, trace) => Err(breach),
        () = node.failed() => if home.may_fail() { Ok(()) } else { Err("the node exited unexpectedly on a healthy disk".into()) },
        done = work => done,
    }
}

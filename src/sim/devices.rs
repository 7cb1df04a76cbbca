//! The scenario `devices`: the scheduler and the claim controllers on a node that crashes and whose disk stalls.
//!
//! The devices are on Node objects without processes, so `users` also terminates their pods. `objects` has the devices
//! and the claims, `audit` the invariants, and `faults` the planted faults.

mod audit;
pub mod faults;
mod objects;
mod users;

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};

use self::audit::DeviceAudit;
use crate::controllers::faults::PlantedFault;
use crate::home::{Home, Started};
use crate::life::{LifeEnd, in_own_runtime};
use crate::run::{Breach, Options, TAIL, lives};
use crate::trace::Trace;
use crate::workload::pause;
use shoal_world::disk::sim::Faults;
use shoal_world::entropy::Rng;

/// The cluster is idle after this time without a write. It is far shorter than the scheduler's periodic retry, so a
/// change that fails to wake a pod leaves that pod Pending.
const QUIET: Duration = Duration::from_secs(15);
/// The longest sync during a stall. The scheduler plans its next round after 250 ms, with writes still in flight.
const STALLED_SYNC: Duration = Duration::from_millis(600);

/// Runs one seed. Returns a summary or the broken invariant, and the trace.
pub fn run(options: Options, planted: Option<&'static PlantedFault>) -> (Result<String, Breach>, String) {
    let mut home = Home::new(options.seed);
    home.planted = planted;
    let trace = Trace::new(home.clock.clone());
    let mut audit = DeviceAudit::default();
    let live = |nth, end| in_own_runtime(&home, nth, Box::pin(life(&home, &mut audit, &trace, nth, end)));
    let outcome = lives(&home, options, &trace, live)
        .and_then(|lives| Ok(format!("{lives} process starts, {}", audit.check_drained()?)));
    (outcome.map_err(|what| Breach { what, tail: trace.tail(TAIL) }), trace.text())
}

async fn life(home: &Home, audit: &mut DeviceAudit, trace: &Trace, nth: u64, end: LifeEnd) -> Result<(), String> {
    trace.note(format!("process {nth} starts, to end by {end:?}"));
    let Some(node) = home.start().await? else { return Ok(()) };
    let mut rng = Rng::seed_from_u64(home.seed.rotate_left(17) ^ nth);
    let work = async {
        // DeviceTaintRules need the newest feature level. This fails only with the disk, and then so does the node.
        let _ = node.store.raise_level().await;
        match end {
            LifeEnd::Crash(after) => {
                let stalls = stall_disk(home, Rng::seed_from_u64(rng.random()));
                let both = futures::future::join(users::work(&node.client, trace, rng), stalls);
                let _ = tokio::time::timeout(after, both).await;
                Ok(())
            }
            LifeEnd::Converge(within) => {
                let drained = tokio::time::timeout(within, drain(&node, rng)).await;
                drained.map_err(|_| format!("the cluster did not converge within {within:?}"))?;
                node.expect_nothing_to_do().await
            }
        }
    };
    tokio::select! {
        biased;
        Err(breach) = audit.follow(&node.store, trace) => Err(breach),
        () = node.failed() => if home.may_fail() { Ok(()) } else { Err("the node exited unexpectedly on a healthy disk".into()) },
        done = work => done,
    }
}

async fn stall_disk(home: &Home, mut rng: Rng) {
    let sync_fails = if home.may_fail() { 0.002 } else { 0.0 };
    loop {
        pause(&mut rng, 8_000).await;
        let longest = if rng.random_bool(0.4) { STALLED_SYNC } else { Duration::from_millis(10) };
        home.set_faults(Faults { sync_fails, sync_takes: (longest / 10, longest), ..Faults::default() });
    }
}

/// Terminates the scheduled pods in waves, until no further pod is scheduled.
async fn drain(node: &Started, mut rng: Rng) {
    users::set_taint_rule(&node.client, None).await;
    loop {
        until_idle(node).await;
        users::create_missing(&node.client).await;
        until_idle(node).await;
        if users::terminate_scheduled(&node.client, &mut rng, usize::MAX).await == 0 {
            return;
        }
    }
}

async fn until_idle(node: &Started) {
    let mut seen = None;
    while seen.replace(node.store.revision()) != Some(node.store.revision()) {
        tokio::time::sleep(QUIET).await;
    }
}

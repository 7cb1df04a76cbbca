//! The scenario `autoscaling`: the autoscalers, with simulated load and missing metrics, on a whole node that crashes.
//!
//! Each autoscaler is a `subject` with its own workload and invariants.

mod horizontal;
mod sleep;
pub mod subject;
mod vertical;

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use self::subject::{AutoscalerSubject, Stage};
use crate::client::Client;
use crate::home::Home;
use crate::life::{LifeEnd, in_own_runtime};
use crate::run::{Breach, Options, TAIL, lives};
use crate::trace::Trace;
use shoal_actors::node::Core;
use shoal_world::clock::Clock as _;

/// The faults that are planted in the autoscalers' loops.
pub const PLANTED_FAULTS: &[&str] = &[
    "exceed-max-replicas",
    "ignore-other-autoscalers",
    "scale-back-and-forth",
    "missing-metric-is-zero",
    "halve-stabilization-window",
    "sleep-without-confirmation",
    "silent-node-is-idle",
    "drop-wake-demands",
    "resize-ignores-autoscalers",
    "resize-ignores-silent-nodes",
];

const STEP: Duration = Duration::from_secs(1);
/// The length of the last life, which has no faults.
const CALM: Duration = Duration::from_mins(3);

fn subjects(seed: u64) -> Vec<Box<dyn AutoscalerSubject>> {
    vec![horizontal::subject(seed), sleep::subject(seed), vertical::subject(seed)]
}

/// Runs one seed. Returns a summary and the trace.
pub fn run(options: Options) -> (Result<String, Breach>, String) {
    let home = Home::new(options.seed);
    let trace = Trace::new(home.clock.clone());
    let mut subjects = subjects(options.seed);
    let live = |nth, end| {
        trace.note(format!("process {nth} starts, to end by {end:?}"));
        in_own_runtime(&home, nth, Box::pin(life(&home, &mut subjects, &trace, end)))
    };
    let outcome = lives(&home, options, &trace, live).and_then(|lives| {
        let summaries = subjects.iter().map(|subject| subject.finish()).collect::<Result<Vec<_>, _>>()?;
        Ok(format!("{lives} process starts, {}", summaries.join(", ")))
    });
    (outcome.map_err(|what| Breach { what, tail: trace.tail(TAIL) }), trace.text())
}

async fn life(
    home: &Home,
    subjects: &mut [Box<dyn AutoscalerSubject>],
    trace: &Trace,
    end: LifeEnd,
) -> Result<(), String> {
    let started = Instant::now();
    let children = |core: &Core| subjects.iter().flat_map(|subject| subject.children(core)).collect();
    let Some(node) = home.start_with(children).await? else { return Ok(()) };
    let (length, is_calm) = match end {
        LifeEnd::Crash(after) => (after, false),
        LifeEnd::Converge(_) => (CALM, true),
    };
    let work = async {
        // A quorum's controller would do this. It fails only with the disk, and so does the node.
        let _ = node.store.raise_level().await;
        for (path, object) in subjects.iter().flat_map(|subject| subject.manifests()).collect::<Vec<_>>() {
            create(&node.client, &path, object).await?;
        }
        loop {
            let (client, store) = (&node.client, &node.store);
            let stage = Stage { client, store, home, trace, now: home.clock.now(), uptime: started.elapsed(), is_calm };
            for subject in &mut *subjects {
                subject.step(&stage).await?;
            }
            sleep(STEP).await;
        }
    };
    tokio::select! {
        biased;
        () = node.failed() => if home.may_fail() { Ok(()) } else { Err("the node exited unexpectedly on a healthy disk".into()) },
        result = timeout(length, work) => result.unwrap_or(Ok(())),
    }
}

/// Retries while the namespace or the disk is not ready.
async fn create(client: &Client, path: &str, object: serde_json::Value) -> Result<(), String> {
    loop {
        let answer = client.post(path, object.clone()).await;
        match answer.code {
            200..300 | 409 => return Ok(()),
            400 | 422 => return Err(format!("{path} rejects a manifest: {}", answer.body)),
            _ => sleep(STEP / 10).await,
        }
    }
}

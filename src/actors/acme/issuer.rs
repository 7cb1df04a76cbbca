//! The leader's loop that orders certificates. While `acme.email` is empty, it has no timer and reads no Secret.
//!
//! The loop keeps only the running turns and short pauses in memory. All other state is in the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::{Instant, sleep_until};

use super::metrics::OrderCounters;
use super::notices::NoticeLog;
use super::sources::{TlsSources, tls_uses};
use super::turn::TurnRunner;
use crate::autoscaling::host::HostTerm;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::net::acme::planner::{self, AcmePlan};
use shoal_plan::net::acme::published;
use shoal_plan::net::proxy_settings::AcmeSettings;
use shoal_plan::{Follows, Snapshot, write};
use shoal_view::Stored as _;
use shoal_world::pool;
use shoal_world::task::TaskError;

/// Whether a Gateway's listener is accepted also depends on its Service and its CA bundles.
const STORED: Follows = Follows::Resources(&[id::SECRETS, id::CONFIG_MAPS, id::SERVICES]);
/// A change of the cluster settings counts as a change of each Node.
const SETTINGS: Follows = Follows::Resources(&[id::NODES]);
/// Maximum number of certificates that wait for the server at a time.
const MAX_TURNS: usize = 16;
/// The deadlines are times of the wall clock, which can jump.
const MAX_PLAN_INTERVAL: Duration = Duration::from_secs(60);
const MIN_PLAN_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a plan, in multiples of the time that it took.
const PLAN_PAUSE_FACTOR: u32 = 10;

pub async fn run(term: Arc<HostTerm>, counters: OrderCounters) -> Result<(), TaskError> {
    loop {
        match active_settings(&term.snapshot()).cloned() {
            Some(settings) => {
                let runner = TurnRunner::new(&term, &settings, counters.clone());
                Issuer::new(&term, &settings, &runner).run().await;
            }
            None => idle(&term).await,
        }
    }
}

/// Withdraws the challenges of interrupted orders, and waits until `acme.email` is set.
async fn idle(term: &HostTerm) {
    let settings = term.follow(SETTINGS);
    if let Some(record) = term.host.registry.store().get(&published::key())
        && let Err(status) = term.execute(planner::NAME, write::delete(&record.object())).await
    {
        tracing::warn!(error = status.message, "failed to delete the ConfigMap of the ACME challenges");
    }
    while active_settings(&term.snapshot()).is_none() {
        settings.changed().await;
    }
}

/// The work for one version of the settings.
struct Issuer<'a> {
    term: &'a HostTerm,
    settings: &'a AcmeSettings,
    runner: &'a TurnRunner,
    /// Each returns its key and a pause. The key of the shared writes is that of the ConfigMap.
    turns: FuturesUnordered<BoxFuture<'a, (ObjectKey, Duration)>>,
    running: BTreeSet<ObjectKey>,
    paused_until: BTreeMap<ObjectKey, Instant>,
    notices: NoticeLog,
}

impl<'a> Issuer<'a> {
    fn new(term: &'a HostTerm, settings: &'a AcmeSettings, runner: &'a TurnRunner) -> Self {
        Self {
            term,
            settings,
            runner,
            turns: FuturesUnordered::new(),
            running: BTreeSet::new(),
            paused_until: BTreeMap::new(),
            notices: NoticeLog::default(),
        }
    }

    /// Returns when the settings change. The stored state lets the next issuer continue the interrupted turns.
    async fn run(mut self) {
        let sources = TlsSources::follow(self.term, Some(STORED)).await;
        let mut earliest = Instant::now();
        let mut plan_at = earliest;
        loop {
            tokio::select! {
                biased;
                Some((key, pause)) = self.turns.next() => {
                    self.running.remove(&key);
                    self.paused_until.insert(key, Instant::now() + pause);
                    plan_at = earliest;
                }
                () = sleep_until(plan_at) => {
                    let snapshot = self.term.snapshot();
                    if active_settings(&snapshot) != Some(self.settings) {
                        return;
                    }
                    let (plan, took) = self.plan(&snapshot).await;
                    earliest = Instant::now() + (took * PLAN_PAUSE_FACTOR).clamp(MIN_PLAN_INTERVAL, MAX_PLAN_INTERVAL);
                    plan_at = self.start(plan).max(earliest);
                }
                () = sources.changed() => plan_at = earliest,
            }
        }
    }

    fn plan<'s>(&self, snapshot: &'s Snapshot) -> BoxFuture<'s, (AcmePlan, Duration)> {
        let settings = self.settings.clone();
        let now = self.term.now();
        Box::pin(pool::offload(async move {
            let started = Instant::now();
            (planner::plan(snapshot, &settings, tls_uses(snapshot), now), started.elapsed())
        }))
    }

    /// Starts the turns that may run now, and returns when to plan again.
    fn start(&mut self, plan: AcmePlan) -> Instant {
        let now = Instant::now();
        let runner = self.runner;
        self.paused_until.retain(|_, until| *until > now);
        if self.is_free(&published::key()) {
            let events = self.notices.take_due(plan.notices);
            if !plan.writes.is_empty() || !events.is_empty() {
                self.spawn(published::key(), runner.run_shared(plan.writes, events).boxed());
            }
        }
        for (job, action) in plan.actions {
            if self.turns.len() < MAX_TURNS && self.is_free(&job.secret) && !self.term.is_paused(&job.secret.namespace)
            {
                self.spawn(job.secret.clone(), async move { runner.run(&job, action).await }.boxed());
            }
        }
        let delay = plan.again_at.map_or(MAX_PLAN_INTERVAL, |at| at.since(self.term.now()).min(MAX_PLAN_INTERVAL));
        self.paused_until.values().copied().fold(now + delay, Instant::min)
    }

    fn spawn(&mut self, key: ObjectKey, turn: BoxFuture<'a, Duration>) {
        self.running.insert(key.clone());
        self.turns.push(turn.map(|pause| (key, pause)).boxed());
    }

    fn is_free(&self, key: &ObjectKey) -> bool {
        !self.running.contains(key) && !self.paused_until.contains_key(key)
    }
}

fn active_settings(snapshot: &Snapshot) -> Option<&AcmeSettings> {
    snapshot.live_values().map(|values| &values.acme).filter(|acme| acme.email.is_some())
}

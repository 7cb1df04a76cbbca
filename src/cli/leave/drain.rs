//! The client side of a drain, for `shoal drain` and `shoal leave`: moves the local volumes, and then repeats the
//! eviction step until the node is empty or the time is up.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout_at};

use crate::failure::Failure;
use crate::status::endpoint::NodeEndpoint;
use crate::volume;
use shoal_plan::cluster::removal::{DrainProgress, DrainStep};

/// Time between two steps.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// How long a removal waits for replacements that cannot be created or scheduled.
const STUCK_TIMEOUT: Duration = Duration::from_secs(3);

/// The drain of one node.
pub struct NodeDrain<'a> {
    /// The node that forwards the steps to the leader.
    pub endpoint: &'a NodeEndpoint,
    /// The node to drain.
    pub node: &'a str,
    /// Maximum time for the volumes and the pods together.
    pub timeout: Duration,
    /// Whether Deployment pods are replaced before their eviction.
    pub replaces_pods: bool,
    /// Whether local volumes move to other nodes.
    pub moves_volumes: bool,
    /// Whether the node is removed afterwards. Such a drain cordons the node again if a user uncordons it, and evicts
    /// pods whose replacements do not start: `shoal leave` of 0.1.0 needed no replacements.
    pub is_removal: bool,
}

/// How a drain ended without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainEnd {
    /// No pod to be drained is left.
    Empty,
    /// The node was declared dead or deleted.
    NodeLost,
}

/// Decides when a removal stops waiting for replacements.
struct ReplacementWait {
    /// The evictions need the rest of the drain's time.
    until: Instant,
    /// Since when every blocked pod has had a replacement that is stuck.
    stuck_since: Option<Instant>,
}

impl NodeDrain<'_> {
    /// Cordons and drains the node. After an error, the caller should call [`Self::uncordon`].
    ///
    /// # Errors
    /// If a volume cannot move, pods remain after the timeout, or the user interrupts the command. A step that fails,
    /// for example during an election, is repeated until the timeout.
    pub async fn run(&self) -> Result<DrainEnd, Failure> {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut is_moving = false;
        let drained = tokio::select! {
            drained = self.drain(&mut is_moving) => Some(drained),
            _ = interrupt.recv() => None,
            _ = terminate.recv() => None,
        };
        if is_moving && let Err(why) = volume::cancel_evacuation(&async |step| self.send(step).await).await {
            eprintln!("warning: volumes may still be moving (see `shoal volume list`): {why}");
        }
        let interrupted = || {
            Failure::new(format!("the drain was interrupted; node {} is not drained{}", self.node, self.membership()))
        };
        drained.ok_or_else(interrupted)?
    }

    /// Makes the node schedulable again, which also deletes the replacements of the pods that stay. Evicted pods that
    /// need this node, such as those with a local volume, can then return.
    pub async fn uncordon(&self) {
        let node = self.node;
        match self.endpoint.drain(node, DrainStep::Uncordon).await {
            Ok(Some(before)) if before.was_cordoned => eprintln!("node {node} was uncordoned"),
            Ok(_) => {}
            Err(_) => eprintln!("warning: node {node} may still be cordoned; `kubectl uncordon {node}` undoes that"),
        }
    }

    async fn send(&self, step: DrainStep) -> Result<Option<DrainProgress>, String> {
        self.endpoint.drain(self.node, step).await.map_err(|failure| failure.message().to_owned())
    }

    async fn drain(&self, is_moving: &mut bool) -> Result<DrainEnd, Failure> {
        let deadline = Instant::now() + self.timeout;
        // Volumes go first: a pod that is evicted before its local volume has moved stays Pending.
        if self.moves_volumes {
            if !self.cordon(deadline).await?.is_live {
                return self.evict_until_empty(deadline).await;
            }
            *is_moving = true;
            let moved = timeout_at(deadline, volume::evacuate(&async |step| self.send(step).await, false)).await;
            let moved = moved.map_err(|_| self.timed_out("its local volumes were still being copied"))?;
            moved.map_err(|why| {
                let remedy = "To drain it and leave the volumes on its disk, use --keep-volumes";
                Failure::new(format!("node {} was not drained: {why}\n{remedy}", self.node))
            })?;
            *is_moving = false;
        }
        self.evict_until_empty(deadline).await
    }

    async fn cordon(&self, deadline: Instant) -> Result<DrainProgress, Failure> {
        loop {
            match self.step(DrainStep::Cordon).await {
                Ok(progress) => return Ok(progress),
                Err(obstacle) if Instant::now() >= deadline => return Err(self.timed_out(&obstacle)),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn evict_until_empty(&self, deadline: Instant) -> Result<DrainEnd, Failure> {
        let (mut since, mut printed) = (None, BTreeSet::new());
        let mut wait = ReplacementWait::new(Instant::now(), deadline);
        loop {
            let step = if self.replaces_pods { DrainStep::Replace { since } } else { DrainStep::Evict { since } };
            let obstacles = match self.step(step).await {
                Ok(progress) if !progress.is_live => return Ok(DrainEnd::NodeLost),
                Ok(progress) if since.is_some() && !progress.was_cordoned && !self.is_removal => {
                    // The step has cordoned the node again.
                    self.uncordon().await;
                    return Err(Failure::new(format!("the drain stopped because node {} was uncordoned", self.node)));
                }
                Ok(progress) if progress.remaining.is_empty() => return Ok(DrainEnd::Empty),
                Ok(progress) => {
                    since.get_or_insert(progress.revision);
                    for (_, notice) in notices(&progress).filter(|(key, _)| printed.insert(key.clone())) {
                        eprintln!("{notice}");
                    }
                    if self.is_removal && self.replaces_pods && wait.is_over(&progress, Instant::now()) {
                        self.evict_unreplaced(since, &progress).await;
                    }
                    obstacles(&progress)
                }
                Err(obstacle) => obstacle,
            };
            if Instant::now() >= deadline {
                return Err(self.timed_out(&obstacles));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Evicts the pods whose budgets allow that without a replacement. The others keep waiting for theirs.
    async fn evict_unreplaced(&self, since: Option<u64>, before: &DrainProgress) {
        let Ok(after) = self.step(DrainStep::Evict { since }).await else { return };
        for (pod, why) in before.blocked.iter().filter(|(pod, _)| !after.blocked.contains_key(*pod)) {
            eprintln!("warning: evicting pod {pod} before it is replaced: {why}");
        }
    }

    /// Takes one step. The error is an obstacle that may pass.
    async fn step(&self, step: DrainStep) -> Result<DrainProgress, String> {
        match self.endpoint.drain(self.node, step).await {
            Ok(Some(progress)) if progress.is_away => Err("its node process does not respond".to_owned()),
            Ok(Some(progress)) => Ok(progress),
            Ok(None) => Err("the leader runs an older release that cannot drain".to_owned()),
            Err(failure) => Err(failure.message().to_owned()),
        }
    }

    fn membership(&self) -> &'static str {
        if self.is_removal { " and is still a member" } else { "" }
    }

    fn timed_out(&self, obstacles: &str) -> Failure {
        let replace = if self.replaces_pods && !self.is_removal {
            ", or evict without replacements with --no-replace"
        } else {
            ""
        };
        let membership = self.membership();
        let force = if self.is_removal { ", or skip the drain with --force" } else { "" };
        Failure::new(format!(
            "node {} was not drained within {:?}{membership}: {obstacles}. \
             Try again with a longer --timeout{replace}{force}",
            self.node, self.timeout
        ))
    }
}

impl ReplacementWait {
    fn new(now: Instant, deadline: Instant) -> Self {
        Self { until: now + deadline.saturating_duration_since(now) / 2, stuck_since: None }
    }

    fn is_over(&mut self, progress: &DrainProgress, now: Instant) -> bool {
        let is_blocked = !progress.blocked.is_empty();
        let is_stuck = is_blocked && progress.blocked.keys().all(|pod| progress.stuck.contains(pod));
        self.stuck_since = is_stuck.then(|| self.stuck_since.unwrap_or(now));
        is_blocked && (now >= self.until || self.stuck_since.is_some_and(|since| now >= since + STUCK_TIMEOUT))
    }
}

/// What the user should know about the remaining pods, each with a key under which it is printed only once.
fn notices(progress: &DrainProgress) -> impl Iterator<Item = (String, String)> {
    progress.remaining.iter().map(|pod| {
        if let Some(why) = progress.blocked.get(pod) {
            let notice = format!("waiting to evict pod {pod}: {why}");
            return (notice.clone(), notice);
        }
        let notice = match progress.unreplaced.get(pod) {
            _ if progress.bare.contains(pod) => {
                format!("warning: pod {pod} has no controller; it is evicted last and will not be recreated")
            }
            Some(why) => format!("evicting pod {pod} before it is replaced: {why}"),
            None => format!("evicting pod {pod}"),
        };
        (pod.clone(), notice)
    })
}

fn obstacles(progress: &DrainProgress) -> String {
    let describe = |pod: &String| match progress.blocked.get(pod) {
        Some(why) => format!("pod {pod} cannot be evicted ({why})"),
        None => format!("pod {pod} is still on the node"),
    };
    progress.remaining.iter().map(describe).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leave_waits_briefly_for_stuck_replacements_and_half_its_time_for_slow_ones() {
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let mut wait = ReplacementWait::new(began, at(300));
        for (seconds, blocked, stuck, is_over) in [
            (0, "a b", "a", false),
            (60, "a b", "a", false),
            (61, "a", "a", false),
            (62, "a", "", false),
            (64, "a", "a", false),
            (67, "a", "a", true),
            (149, "b", "", false),
            (150, "b", "", true),
            (151, "", "", false),
        ] {
            let progress = DrainProgress {
                blocked: blocked.split_whitespace().map(|pod| (pod.to_owned(), String::new())).collect(),
                stuck: stuck.split_whitespace().map(str::to_owned).collect(),
                ..DrainProgress::default()
            };
            assert_eq!(wait.is_over(&progress, at(seconds)), is_over, "at {seconds} s");
        }
    }
}

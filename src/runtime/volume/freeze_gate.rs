//! Keeps freezes apart from the node's other work on a pod.
//!
//! A runtime may fail to start a container in a frozen cgroup, and a probe of a frozen container times out. Neither must count
//! against the pod. So starts and freezes exclude each other, and a probe can check whether a freeze overlapped it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::watch;

use crate::clock::uptime;

/// How long the end of a freeze is remembered. It exceeds any reasonable timeout of a probe.
const THAW_RETENTION: Duration = Duration::from_mins(10);

/// The pods that are frozen, and the pods that must not be.
#[derive(Debug, Default)]
pub struct FreezeGate(watch::Sender<Pods>);

#[derive(Debug, Default)]
struct Pods {
    frozen: BTreeSet<String>,
    /// The number of [`NoFreeze`] holds of each pod.
    held: BTreeMap<String, usize>,
    /// The [`uptime`] of each pod's last thaw.
    thawed_at: BTreeMap<String, Duration>,
}

/// Delays freezes of one pod until it is dropped.
pub struct NoFreeze<'a> {
    gate: &'a FreezeGate,
    pod_uid: &'a str,
}

/// Marks pods as frozen until it is dropped.
pub(super) struct ClosedGate<'a> {
    gate: &'a FreezeGate,
    pod_uids: &'a BTreeSet<String>,
}

impl FreezeGate {
    /// Waits until the pod is not frozen, and delays its next freeze.
    pub async fn hold<'a>(&'a self, pod_uid: &'a str) -> NoFreeze<'a> {
        self.change_when(
            |pods| !pods.frozen.contains(pod_uid),
            |pods| *pods.held.entry(pod_uid.to_owned()).or_default() += 1,
        )
        .await;
        NoFreeze { gate: self, pod_uid }
    }

    /// Waits until the pod is not frozen. Returns the time for [`Self::was_frozen_since`].
    pub async fn wait_for_thaw(&self, pod_uid: &str) -> Duration {
        let _held = self.hold(pod_uid).await;
        uptime()
    }

    pub fn was_frozen_since(&self, pod_uid: &str, since: Duration) -> bool {
        let pods = self.0.borrow();
        pods.frozen.contains(pod_uid) || pods.thawed_at.get(pod_uid).is_some_and(|thaw| *thaw > since)
    }

    /// Waits until none of the pods is held or frozen, and marks them as frozen.
    pub(super) async fn close<'a>(&'a self, pod_uids: &'a BTreeSet<String>) -> ClosedGate<'a> {
        self.change_when(
            |pods| pod_uids.iter().all(|uid| !pods.held.contains_key(uid) && !pods.frozen.contains(uid)),
            |pods| pods.frozen.extend(pod_uids.iter().cloned()),
        )
        .await;
        ClosedGate { gate: self, pod_uids }
    }

    async fn change_when(&self, is_ready: impl Fn(&Pods) -> bool, change: impl Fn(&mut Pods)) {
        let mut changes = self.0.subscribe();
        while !self.0.send_if_modified(|pods| is_ready(pods).then(|| change(pods)).is_some()) {
            // The sender is `self`, so the channel stays open.
            let _ = changes.changed().await;
        }
    }
}

impl Drop for NoFreeze<'_> {
    fn drop(&mut self) {
        self.gate.0.send_modify(|pods| match pods.held.get_mut(self.pod_uid) {
            Some(holds) if *holds > 1 => *holds -= 1,
            _ => drop(pods.held.remove(self.pod_uid)),
        });
    }
}

impl Drop for ClosedGate<'_> {
    fn drop(&mut self) {
        let now = uptime();
        self.gate.0.send_modify(|pods| {
            pods.frozen.retain(|uid| !self.pod_uids.contains(uid));
            pods.thawed_at.retain(|_, thaw| now.saturating_sub(*thaw) < THAW_RETENTION);
            pods.thawed_at.extend(self.pod_uids.iter().map(|uid| (uid.clone(), now)));
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn freeze_gate_separates_starts_from_freezes() {
        let gate = FreezeGate::default();
        let pods = BTreeSet::from(["a".to_owned()]);
        let start = gate.hold("a").await;
        assert!(gate.close(&pods).now_or_never().is_none());
        drop(start);
        let probe_began = gate.wait_for_thaw("a").await;
        let closed = gate.close(&pods).await;
        assert!(gate.hold("a").now_or_never().is_none());
        assert!(gate.hold("b").now_or_never().is_some());
        drop(closed);
        assert!(gate.was_frozen_since("a", probe_began));
        assert!(!gate.was_frozen_since("b", probe_began));
        assert!(!gate.was_frozen_since("a", gate.wait_for_thaw("a").await));
    }
}

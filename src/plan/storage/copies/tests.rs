//! The schedule of automatic copies, as a leader sees it.

use std::collections::BTreeSet;
use std::time::Duration;

use super::state::{CopyCost, CopyFailure, CopyNode, CopyState, CopyTask, CopyView, HeldCopy, LiveVolume, NodeDisk};
use crate::storage::rescue::AutomaticCopy;

/// The nodes `a`, `b` and `c`, of which `c` has the most room, and the new volume `db` on `a`.
struct Cluster {
    view: CopyView,
    state: CopyState,
}

impl Cluster {
    fn new() -> Self {
        let view = CopyView { is_enabled: true, keep_deleted: Duration::from_hours(24), ..CopyView::default() };
        let mut cluster = Self { view, state: CopyState::default() };
        for (name, room_bytes) in [("a", 3), ("b", 1), ("c", 2)] {
            cluster.view.nodes.insert(name.into(), CopyNode { is_up: true, ..CopyNode::default() });
            cluster.state.disks.insert(name.into(), NodeDisk { room_bytes, spare_bytes: 9, ..NodeDisk::default() });
        }
        cluster.add("db", "a");
        cluster.wait(0);
        cluster
    }

    fn add(&mut self, name: &str, node: &str) {
        let volume = LiveVolume { node: node.into(), created: self.view.now, ..LiveVolume::default() };
        self.view.volumes.insert(name.into(), volume);
        self.disk(node).live.insert(name.into());
    }

    fn disk(&mut self, node: &str) -> &mut NodeDisk {
        self.state.disks.get_mut(node).unwrap()
    }

    fn set_up(&mut self, node: &str, is_up: bool) {
        self.view.nodes.get_mut(node).unwrap().is_up = is_up;
    }

    fn wait(&mut self, minutes: u64) -> Option<CopyTask> {
        self.view.now = self.view.now + Duration::from_mins(minutes);
        for (_, disk) in self.state.disks.iter_mut().filter(|(node, _)| self.view.is_up(node)) {
            disk.surveyed = self.view.now;
        }
        self.state.observe(&self.view);
        self.state.next_task(&self.view)
    }

    /// Like [`Self::wait`], where checks find no damage.
    fn wait_checked(&mut self, minutes: u64) -> Option<CopyTask> {
        let task = self.wait(minutes);
        let Some(CopyTask::Check { holder }) = task else { return task };
        self.state.record_check(&holder, Some(BTreeSet::new()), self.view.now);
        self.wait(0)
    }

    fn copy(&mut self, holder: &str, cost: CopyCost) {
        let versions = vec![AutomaticCopy { time: self.view.now, ..AutomaticCopy::default() }];
        let source = self.view.volumes["db"].node.clone();
        let copy = HeldCopy { versions, source, interval: cost.interval(), stamp: None };
        self.disk(holder).copies.insert("db".into(), copy);
        self.state.record_copy((&["db".into()], holder), (self.view.now, cost), None);
    }

    fn fail(&mut self, holder: &str, cost: CopyCost, is_full: bool) {
        let failure = CopyFailure { message: "the cause".into(), is_full };
        self.state.record_copy((&["db".into()], holder), (self.view.now, cost), Some(&failure));
    }

    fn problems(&self) -> Vec<String> {
        self.state.report(&self.view).problems.into_values().collect()
    }
}

fn copy_to(holder: &str) -> Option<CopyTask> {
    Some(CopyTask::Copy { holder: holder.into(), volume: "db".into() })
}

fn drop_from(holder: &str) -> Option<CopyTask> {
    Some(CopyTask::Prune { holder: holder.into(), dropped: BTreeSet::from(["db".into()]), keeps_history: true })
}

#[test]
fn first_copy_goes_to_another_zone_or_else_to_the_most_room() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.wait(0), None);
    assert_eq!(cluster.wait(1), copy_to("c"));
    cluster.view.nodes.get_mut("b").unwrap().zone = "other".into();
    assert_eq!(cluster.wait(0), copy_to("b"));
    cluster.view.volumes.get_mut("db").unwrap().is_excluded = true;
    assert_eq!(cluster.wait(0), None);
}

#[test]
fn interval_is_stretched_by_freezes_and_work_also_for_a_new_leader() {
    for (took_seconds, frozen_millis, minutes) in [(1, 10, 15), (60, 0, 50), (1, 600, 100), (7200, 5000, 1440)] {
        for is_new_leader in [false, true] {
            let mut cluster = Cluster::new();
            let frozen_for = Duration::from_millis(frozen_millis);
            cluster.copy("b", CopyCost { took: Duration::from_secs(took_seconds), frozen_for });
            cluster.state.attempts.retain(|_, _| !is_new_leader);
            assert_eq!(cluster.wait_checked(minutes - 1), None);
            assert_eq!(cluster.wait(1), copy_to("b"), "the holder stays, although c has more room");
        }
    }
}

#[test]
fn holder_that_is_down_is_replaced_later_and_its_copy_released_after_the_new_one() {
    let mut cluster = Cluster::new();
    cluster.copy("b", CopyCost::default());
    cluster.wait(14);
    cluster.set_up("b", false);
    assert_eq!(cluster.wait(9), None);
    assert_eq!(cluster.wait(1), copy_to("c"));
    cluster.copy("c", CopyCost::default());
    cluster.set_up("b", true);
    assert_eq!(cluster.wait(0), drop_from("b"));
}

#[test]
fn copy_of_a_volume_whose_node_is_down_or_empty_is_never_released() {
    for case in ["down", "removed", "lost its data", "down, claim deleted", "down, excluded", "down, turned off"] {
        let mut cluster = Cluster::new();
        cluster.copy("b", CopyCost::default());
        assert_eq!(cluster.state.expendable(&cluster.view, "b"), ["db"]);
        assert!(cluster.state.last_copies(&cluster.view, "b").is_empty());
        cluster.set_up("a", case == "lost its data");
        match case {
            "removed" => drop(cluster.view.nodes.remove("a")),
            "lost its data" => cluster.disk("a").live.clear(),
            "down, claim deleted" => cluster.view.volumes.clear(),
            "down, excluded" => cluster.view.volumes.get_mut("db").unwrap().is_excluded = true,
            "down, turned off" => cluster.view.is_enabled = false,
            _ => {}
        }
        cluster.disk("b").spare_bytes = 0;
        cluster.wait(0);
        assert!(!matches!(cluster.wait(100_000), Some(CopyTask::Prune { .. })), "{case}");
        assert!(cluster.state.expendable(&cluster.view, "b").is_empty(), "{case}");
        let expected = usize::from(case != "down, claim deleted");
        assert_eq!(cluster.state.last_copies(&cluster.view, "b").len(), expected, "{case}");
    }
}

#[test]
fn copy_of_a_deleted_claim_expires_with_the_trash() {
    let mut cluster = Cluster::new();
    cluster.copy("b", CopyCost::default());
    cluster.view.volumes.clear();
    assert_eq!(cluster.wait(0), None);
    assert_eq!(cluster.wait_checked(24 * 60 - 1), None);
    assert_eq!(cluster.wait(1), drop_from("b"));
}

#[test]
fn full_holder_is_pruned_and_then_avoided_and_reported() {
    let mut cluster = Cluster::new();
    cluster.wait(1);
    cluster.fail("c", CopyCost::default(), true);
    let pruning = CopyTask::Prune { holder: "c".into(), dropped: BTreeSet::new(), keeps_history: true };
    assert_eq!(cluster.wait(0), Some(pruning));
    cluster.state.record_pruning("c", false, cluster.view.now);
    assert_eq!((cluster.wait(0), cluster.problems()), (None, Vec::new()));
    assert_eq!(cluster.wait(1), copy_to("b"));
    cluster.fail("b", CopyCost::default(), true);
    assert_eq!(cluster.problems(), ["volume db has no copy on another node: the cause"]);
    cluster.copy("b", CopyCost::default());
    assert!(cluster.problems().is_empty());
    cluster.fail("b", CopyCost::default(), true);
    assert!(matches!(cluster.wait(0), Some(CopyTask::Prune { keeps_history: false, .. })), "it has outgrown the room");
}

#[test]
fn damaged_copy_does_not_count_and_is_replaced() {
    let mut cluster = Cluster::new();
    cluster.wait(59);
    cluster.copy("c", CopyCost::default());
    assert_eq!(cluster.wait(1), Some(CopyTask::Check { holder: "c".into() }));
    cluster.state.record_check("c", Some(BTreeSet::from(["db".into()])), cluster.view.now);
    assert_eq!(cluster.state.report(&cluster.view).copied, 0);
    assert_eq!(cluster.wait(0), drop_from("c"));
    cluster.disk("c").copies.clear();
    assert_eq!(cluster.wait(1), copy_to("c"));
}

#[test]
fn copy_that_is_not_found_afterwards_is_repeated_within_the_budget_for_freezes() {
    for (frozen_millis, minutes, problems) in [(0, 1, 0), (600, 100, 1)] {
        let mut cluster = Cluster::new();
        cluster.wait(1);
        cluster.copy("c", CopyCost { took: Duration::ZERO, frozen_for: Duration::from_millis(frozen_millis) });
        cluster.disk("c").copies.clear();
        assert_eq!((cluster.wait(0), cluster.problems().len()), (None, problems));
        assert_eq!(cluster.wait(minutes - 1), None);
        assert_eq!(cluster.wait(1), copy_to("c"));
    }
}

#[test]
fn failed_freeze_counts_against_the_budget_and_is_reported_at_once() {
    let mut cluster = Cluster::new();
    cluster.fail("c", CopyCost { took: Duration::ZERO, frozen_for: Duration::from_secs(3) }, false);
    assert_eq!(cluster.problems().len(), 1);
    assert_eq!(cluster.wait(499), None);
    assert_eq!(cluster.wait(1), copy_to("c"));
}

#[test]
fn rescued_volume_keeps_its_copy_until_another_node_has_one() {
    let mut cluster = Cluster::new();
    cluster.copy("b", CopyCost::default());
    cluster.fail("b", CopyCost { took: Duration::ZERO, frozen_for: Duration::from_secs(5) }, false);
    cluster.set_up("a", false);
    cluster.wait(0);
    let advice = cluster.state.report(&cluster.view).reasons(None);
    assert!(advice[0].ends_with("`shoal volume rescue --node a`"), "{advice:?}");
    cluster.add("db", "b");
    cluster.view.volumes.get_mut("db").unwrap().rescued_from = Some("a".into());
    assert_eq!(cluster.wait(1), copy_to("c"));
    cluster.copy("c", CopyCost::default());
    assert_eq!(cluster.wait(0), drop_from("b"));
    assert!(cluster.state.report(&cluster.view).returned.is_empty());
    cluster.set_up("a", true);
    assert_eq!(cluster.state.report(&cluster.view).returned.len(), 1);
}

#[test]
fn existing_volumes_get_their_first_copies_one_at_a_time() {
    let mut cluster = Cluster::new();
    cluster.add("web", "c");
    assert_eq!(cluster.wait(11), copy_to("c"));
    cluster.state.running.insert(copy_to("c").unwrap(), "a".into());
    assert_eq!(cluster.wait(0), None);
    assert_eq!(
        cluster.problems(),
        ["volume web has no copy on another node: it waits for the copies of other volumes"]
    );
    cluster.add("new", "b");
    assert_eq!(cluster.wait(1), Some(CopyTask::Copy { holder: "a".into(), volume: "new".into() }));
}

#[test]
fn single_node_has_no_problem_and_names_its_volumes() {
    let mut cluster = Cluster::new();
    cluster.view.nodes.retain(|node, _| node == "a");
    assert_eq!(cluster.wait(60), None);
    let report = cluster.state.report(&cluster.view);
    assert_eq!((report.single, report.problems.len()), (vec!["db".to_owned()], 0));
}

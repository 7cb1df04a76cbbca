//! The agent on a store that is empty, outdated or replaced, and after panics of its tasks.

mod starts;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::json;

use super::api::FakeApi;
use super::{Bench, key, pod};
use crate::agent::state_guard::{GuardedStore, StateGuard};
use shoal_model::Revision;
use shoal_plan::cluster::fencing::{AT_MOST_ONE, FENCED};
use shoal_world::disk::Disk;
use shoal_world::disk::sim::SimDisk;

struct FakeStore {
    api: Arc<FakeApi>,
    identity: u64,
}

#[async_trait]
impl GuardedStore for FakeStore {
    fn identity(&self) -> u64 {
        self.identity
    }

    fn revision(&self) -> Revision {
        Revision(self.api.revision())
    }

    async fn read_barrier(&self) -> bool {
        !self.api.cut_off.load(Ordering::SeqCst)
    }
}

/// A guard with a disk of its own.
pub(super) fn guard(api: &Arc<FakeApi>) -> Arc<StateGuard> {
    load_guard(api, 1, SimDisk::new(1).boot())
}

fn load_guard(api: &Arc<FakeApi>, identity: u64, disk: Arc<dyn Disk>) -> Arc<StateGuard> {
    assert!(disk.create_dir_all("/data".as_ref()).is_ok());
    let store = Arc::new(FakeStore { api: Arc::clone(api), identity });
    Arc::new(StateGuard::load(store, disk, "/data/agent.revision".into()))
}

impl Bench {
    /// A node that runs the pod `web` and keeps its mark on `disk`.
    async fn with_pod(disk: &SimDisk) -> Self {
        let mut bench = Self::start().await;
        bench.restart_on(Arc::clone(&bench.api), 1, disk).await;
        bench.api.put(key("web"), pod("web", json!({}), json!({})));
        bench.pass(1).await;
        assert_eq!(bench.running(), 1);
        bench
    }

    async fn restart_on(&mut self, api: Arc<FakeApi>, identity: u64, disk: &SimDisk) {
        if self.agent.is_some() {
            self.halt().await;
        }
        self.parts.state_guard = load_guard(&api, identity, disk.boot());
        self.parts.objects = api.clone();
        self.parts.executor = api.clone();
        self.parts.quorum = api.clone();
        self.api = api;
        self.boot().await;
    }
}

/// A store without a quorum that has applied `revisions` changes, the last one a pod `old`.
fn partial_store(revisions: u64) -> Arc<FakeApi> {
    let api = FakeApi::new();
    api.cut_off.store(true, Ordering::SeqCst);
    for _ in 0..revisions {
        api.put(key("old"), pod("old", json!({}), json!({})));
    }
    api
}

#[tokio::test(start_paused = true)]
async fn an_outdated_store_neither_stops_nor_starts_pods_until_the_quorum_confirms_it() {
    // The identity of the store, its revision, and whether the mark is still there.
    for (identity, revisions, has_mark) in [(1, 0, true), (1, 1, true), (2, 100, true), (1, 0, false), (1, 100, false)]
    {
        let disk = SimDisk::new(1);
        let mut bench = Bench::with_pod(&disk).await;
        let before = bench.machine.containers();
        let disk = if has_mark { disk } else { SimDisk::new(2) };
        bench.restart_on(partial_store(revisions), identity, &disk).await;
        bench.pass(400).await;
        assert_eq!(bench.machine.containers(), before, "store {identity} at {revisions}");
        assert_eq!(bench.api.revision(), revisions, "the agent wrote to an outdated store");

        // A new cluster in the same directory: its revisions are low, and they are the truth.
        bench.api.cut_off.store(false, Ordering::SeqCst);
        bench.pass(5).await;
        assert!(bench.machine.containers().iter().all(|container| container.id.pod_uid == "uid-old"));
        assert_eq!(bench.running(), usize::from(revisions > 0));
        bench.halt().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_current_store_restarts_pods_without_a_quorum_with_or_without_a_mark() {
    for has_mark in [true, false] {
        let disk = SimDisk::new(1);
        let mut bench = Bench::with_pod(&disk).await;
        bench.api.cut_off.store(true, Ordering::SeqCst);
        let disk = if has_mark { disk } else { SimDisk::new(2) };
        bench.restart_on(Arc::clone(&bench.api), 1, &disk).await;
        bench.pass(10).await;
        bench.api.put(key("next"), pod("next", json!({}), json!({})));
        bench.pass(1).await;
        assert_eq!(bench.running(), 2, "with a mark: {has_mark}");
        bench.halt().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_a_failed_disk_did_not_record_runs_until_the_quorum_decides() {
    for is_wanted in [true, false] {
        let disk = SimDisk::new(1);
        let mut bench = Bench::with_pod(&disk).await;
        let saved = partial_store(0);
        for _ in 0..bench.api.revision() {
            saved.put(key("web"), bench.pod("web").unwrap());
        }
        disk.lose_power_after(0);
        bench.api.put(key("next"), pod("next", json!({}), json!({})));
        bench.pass(1).await;
        let (before, next) = (bench.machine.containers(), bench.pod("next").unwrap());
        // The process ends and the disk works again, but the machine has not booted.
        disk.kill();
        bench.restart_on(saved, 1, &disk).await;
        assert!(bench.parts.state_guard.is_current());
        bench.pass(400).await;
        assert_eq!((bench.running(), bench.machine.containers()), (2, before.clone()));

        if is_wanted {
            bench.api.put(key("next"), next);
        }
        bench.api.cut_off.store(false, Ordering::SeqCst);
        bench.pass(2).await;
        let kept: Vec<_> = before.into_iter().filter(|one| is_wanted || one.id.pod_uid == "uid-web").collect();
        assert_eq!(bench.machine.containers(), kept);
        bench.halt().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_agent_does_not_write_its_mark() {
    let disk = SimDisk::new(1);
    let mut bench = Bench::with_pod(&disk).await;
    let changes = disk.changes();
    bench.pass(900).await;
    assert_eq!(disk.changes(), changes);
    bench.api.delete(&key("web"), 30);
    bench.pass(5).await;
    assert!(disk.changes() > changes);
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn every_loop_of_the_agent_is_restarted_after_a_panic() {
    let mut bench = Bench::with_pod(&SimDisk::new(1)).await;
    let before = bench.machine.containers();
    let names: Vec<String> = bench.parts.tasks.report().into_iter().map(|task| task.name).collect();
    assert!(names.len() >= 10, "{names:?}");
    for name in &names {
        assert!(bench.parts.tasks.inject_panic(name));
        bench.pass(2).await;
    }
    for task in bench.parts.tasks.report() {
        assert_eq!((task.state, task.restarts), (shoal_world::task::TaskState::Running, 1), "{}", task.name);
    }
    assert_eq!(bench.machine.containers(), before);
    bench.api.put(key("next"), pod("next", json!({}), json!({})));
    bench.pass(1).await;
    assert_eq!(bench.line("next"), "Running ready=True restarts=0 running");
    bench.halt().await;
}

/// Panics at the first deletion and forwards all other commands.
struct PanicsOnce {
    api: Arc<FakeApi>,
    has_panicked: std::sync::atomic::AtomicBool,
}

#[async_trait]
impl crate::executor::Executor for PanicsOnce {
    async fn execute(
        &self,
        identity: &str,
        cause: u64,
        command: shoal_plan::Command,
    ) -> Result<Option<Revision>, shoal_kube::status::Status> {
        let is_delete = matches!(command, shoal_plan::Command::Delete { .. });
        assert!(!is_delete || self.has_panicked.swap(true, Ordering::SeqCst), "a planted panic");
        self.api.execute(identity, cause, command).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_action_that_panics_is_run_again() {
    let mut bench = Bench::with_pod(&SimDisk::new(1)).await;
    bench.halt().await;
    let executor = Arc::new(PanicsOnce { api: Arc::clone(&bench.api), has_panicked: false.into() });
    bench.parts.executor = executor.clone();
    bench.boot().await;
    bench.api.delete(&key("web"), 30);
    bench.pass(10).await;
    assert!(executor.has_panicked.load(Ordering::SeqCst));
    assert_eq!((bench.line("web").as_str(), bench.running()), ("gone", 0));
    bench.halt().await;
}

#[tokio::test(start_paused = true)]
async fn a_store_that_lacks_a_fence_extension_stops_no_pod() {
    let disk = SimDisk::new(1);
    let mut bench = Bench::with_pod(&disk).await;
    let mut fenced = pod("db", json!({}), json!({}));
    fenced["metadata"]["annotations"] = json!({ AT_MOST_ONE: "true", FENCED: "true" });
    bench.api.put(key("db"), fenced);
    bench.pass(5).await;
    let outdated = partial_store(0);
    for name in ["web", "db"].into_iter().cycle().take(bench.api.revision() as usize) {
        outdated.put(key(name), bench.pod(name).unwrap());
    }
    let before = bench.machine.containers();
    bench.parts.deadline_services().extend_fence_deadlines(Duration::from_mins(5)).await;
    bench.restart_on(outdated, 1, &disk).await;
    bench.pass(60).await;
    assert_eq!((bench.running(), bench.machine.containers()), (2, before));
    bench.halt().await;
}

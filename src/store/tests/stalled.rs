//! Raft keeps running while every general thread of the node is blocked.

use shoal_world::threads::{NodeRuntime, Stall, Threads};

use super::{Duration, Expect, open, put};

#[test]
fn a_write_commits_while_the_general_threads_are_blocked() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = NodeRuntime::new().unwrap();
    runtime.block_on(async {
        let store = open(dir.path()).await;
        let before = store.revision();
        let _stall = Stall::begin();
        // The timers of the general threads are blocked too.
        let commit = store.commit(put("a", Expect::Absent));
        let commit = Threads::Consensus.enter(|| tokio::time::timeout(Duration::from_secs(20), commit));
        assert!(commit.await.unwrap().unwrap().revision > before);
    });
}

//! Stores that are not what they were: emptied, replaced, put back from a copy. None of them speaks for what it has forgotten.

use std::collections::BTreeMap;

use super::net::{Net, eventually, level, objects, options, pair};
use super::voters::{disks, leader_of, three};
use super::*;
use crate::recovery::{JUMP, Rebuild, rebuild};

async fn fill(store: &Store, names: std::ops::Range<u32>) -> Revision {
    let mut last = Revision(0);
    for n in names {
        last = store.commit(put(&n.to_string(), Expect::Any)).await.unwrap().revision;
    }
    last
}

#[tokio::test(start_paused = true)]
async fn a_store_that_was_emptied_replaced_or_put_back_from_a_copy_does_not_open() {
    let (net, disks) = (Net::new(1), disks(1));
    let stores = three(&net, &disks).await;
    fill(&stores[0], 0..5).await;
    level(&stores[0], &stores[1]).await;
    let copy = disks[1].copy();
    fill(&stores[0], 5..9).await;
    level(&stores[0], &stores[1]).await;
    let known = stores[1].known();
    net.take("n2").unwrap().close().await;
    let open = async |disk: &SimDisk| {
        let options = StoreOptions { known: Some(known), ..options(2) };
        net.try_open(options, simulated(disk, 2)).await.map(drop).map_err(|error| error.to_string())
    };
    assert!(open(&SimDisk::new(7)).await.unwrap_err().contains("the store of this node is missing"));
    assert!(open(&disks[0].copy()).await.unwrap_err().contains("not the one that this node last used"));
    assert!(open(&copy).await.unwrap_err().contains("an older copy was restored"));
    assert_eq!(open(&disks[1]).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_was_put_back_as_a_whole_hears_it_from_its_leader_and_votes_no_more() {
    let (net, disks) = (Net::new(2), disks(2));
    let stores = three(&net, &disks).await;
    fill(&stores[0], 0..5).await;
    level(&stores[0], &stores[2]).await;
    net.take("n3").unwrap().close().await;
    let copy = disks[2].copy();
    net.open(3, &disks[2]).await;
    fill(&stores[0], 5..30).await;
    level(&stores[0], &net.stores_of("n3")).await;
    // The leader has to know that this replica held them.
    tokio::time::sleep(Duration::from_secs(1)).await;
    net.take("n3").unwrap().close().await;
    let back = net.open(3, &copy).await;
    let by = tokio::time::timeout(Duration::from_secs(10), back.removed()).await;
    assert_eq!(by.as_deref(), Ok("n1"));
    net.take("n1");
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(leader_of([&stores[1], &back]).map(|leader| leader.raft_id()), None, "one vote of three elects nobody");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_was_put_back_as_a_whole_hears_it_from_the_next_one() {
    let (net, disks) = (Net::new(8), disks(8));
    let stores = three(&net, &disks).await;
    fill(&stores[0], 0..5).await;
    let copy = disks[0].copy();
    fill(&stores[0], 5..30).await;
    level(&stores[0], &stores[1]).await;
    level(&stores[0], &stores[2]).await;
    net.take("n1").unwrap().close().await;
    eventually("another leads", || leader_of([&stores[1], &stores[2]]).is_some()).await;
    let next = leader_of([&stores[1], &stores[2]]).map(|leader| format!("n{}", leader.raft_id()));
    let back = net.open(1, &copy).await;
    let by = tokio::time::timeout(Duration::from_secs(10), back.removed()).await;
    assert_eq!(by.ok(), next);
}

#[tokio::test(start_paused = true)]
async fn the_only_voter_whose_disk_was_put_back_jumps_over_what_its_learner_knows() {
    let (net, disks) = (Net::new(3), [SimDisk::new(31), SimDisk::new(32)]);
    let (leader, learner) = pair(&net, (&disks[0], &disks[1])).await;
    let kept = fill(&leader, 0..5).await;
    level(&leader, &learner).await;
    let copy = disks[0].copy();
    let lost = fill(&leader, 5..30).await;
    level(&leader, &learner).await;
    net.take("n1").unwrap().close().await;
    let back = net.open(1, &copy).await;
    let made = back.commit(put("new", Expect::Any)).await.unwrap();
    assert!(made.revision > kept && made.revision < lost, "the learner knows this revision as another one");
    let overtaken = tokio::time::timeout(Duration::from_secs(10), back.overtaken()).await.unwrap();
    assert_eq!((overtaken.by.as_str(), overtaken.revision >= lost.0), ("n2", true));
    assert!(learner.get(&key("new")).is_none(), "nothing was taken from that log");
    assert!(learner.barrier().await.is_err(), "and nobody reads it as the newest");
    let term = back.stats().term;
    let recovery = back.lineage().next(7);
    net.take("n1").unwrap().close().await;
    let learners = BTreeMap::from([(2, "n2".to_owned())]);
    rebuild(&options(1), &Rebuild { term: term + 1, recovery, learners }, &simulated(&copy, 1)).unwrap();
    let back = net.open(1, &copy).await;
    let made = back.commit(put("newer", Expect::Any)).await.unwrap();
    assert!(made.revision.0 > lost.0 + JUMP / 2);
    // Whichever it does first: it begins anew, or it gets the whole state.
    let replaced = async { eventually("the learner has it", || learner.get(&key("newer")).is_some()).await };
    tokio::select! {
        by = learner.removed() => assert_eq!(by, "n1"),
        () = replaced => assert_eq!(objects(&learner, made.revision), objects(&back, made.revision)),
    }
    assert!(matches!(back.watch(Scope::ALL, lost), Err(Error::Compacted { .. })), "who saw a revision lists again");
}

#[tokio::test(start_paused = true)]
async fn two_halves_that_were_recovered_each_by_itself_take_nothing_from_each_other() {
    let (net, disks) = (Net::new(4), disks(4));
    let stores = three(&net, &disks).await;
    fill(&stores[0], 0..5).await;
    level(&stores[0], &stores[1]).await;
    level(&stores[0], &stores[2]).await;
    let term = stores[0].stats().term;
    for node in 1..=3 {
        net.take(&format!("n{node}")).unwrap().close().await;
    }
    for (node, random) in [(1, 1 << 60), (3, 1 << 61)] {
        let recovery = lineage::Lineage::default().next(random);
        let learners = BTreeMap::from([(2, "n2".to_owned())]);
        let disk = &disks[usize::try_from(node).unwrap() - 1];
        rebuild(&options(node), &Rebuild { term: term + 1, recovery, learners }, &simulated(disk, node)).unwrap();
    }
    let first = net.open(1, &disks[0]).await;
    let between = net.open(2, &disks[1]).await;
    let made = first.commit(put("here", Expect::Any)).await.unwrap();
    eventually("it follows the first", || between.revision() >= made.revision).await;
    let second = net.open(3, &disks[2]).await;
    second.commit(put("there", Expect::Any)).await.unwrap();
    eventually("it says so", || between.alarms().iter().any(|text| text.contains("recovered separately"))).await;
    assert!(between.get(&key("here")).is_some() && between.get(&key("there")).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_makes_something_else_of_the_log_is_found_within_seconds() {
    let (net, disks) = (Net::new(5), [SimDisk::new(51), SimDisk::new(52)]);
    let (leader, learner) = pair(&net, (&disks[0], &disks[1])).await;
    assert_eq!(leader.raise_level().await, Ok(level::OWN));
    let fenced = |epoch| {
        let fence = Some(Fence { actor: "scheduler".into(), epoch: shoal_model::Epoch(epoch) });
        Txn { fence, ..put("a", Expect::Any) }
    };
    leader.commit(fenced(1)).await.unwrap();
    super::net::level(&leader, &learner).await;
    fill(&leader, 0..20).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(learner.alarms().is_empty(), "{:?}", learner.alarms());
    // A fault of the state machine, as it may look: this replica alone takes a fence for higher than it is.
    let now = learner.revision();
    learner.machine().state().write().apply(&fenced(9), now).unwrap();
    leader.commit(fenced(2)).await.unwrap();
    fill(&leader, 20..22).await;
    eventually("it is found", || {
        learner.alarms().iter().any(|text| text.contains("differs from that of the leader n1"))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_new_replica_promises_no_vote_that_its_predecessor_would_have_had() {
    let (net, disks) = (Net::new(6), disks(6));
    let stores = three(&net, &disks).await;
    fill(&stores[0], 0..5).await;
    net.take("n3").unwrap().close().await;
    let fresh = SimDisk::new(66);
    let new = net.try_open(StoreOptions { raft_id: 33, ..options(3) }, simulated(&fresh, 3)).await.unwrap();
    let ask = |to| PeerRequest::Canvass { last: None, asker: None, to: Some(to) };
    assert!(matches!(new.answer("n1", ask(3)).await, PeerAnswer::Stranger { raft_id: 33 }));
    // Two of three are a majority, and elect soon, whoever is in the third one's place.
    for node in ["n1", "n2"] {
        net.take(node).unwrap().close().await;
    }
    let began = tokio::time::Instant::now();
    let (one, two) = (net.open(1, &disks[0]).await, net.open(2, &disks[1]).await);
    eventually("one of them leads", || leader_of([&one, &two]).is_some()).await;
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_fails_where_nobody_waits_for_it_ends_the_store() {
    let disk = SimDisk::new(9);
    let store = Store::open(small(Driver::Task), simulated(&disk, 9)).await.unwrap();
    store.commit(put("one", Expect::Any)).await.unwrap();
    // What is committed is noted once nothing more is written.
    disk.set_faults(Faults { sync_fails: 1.0, ..Faults::default() });
    let cause = tokio::time::timeout(Duration::from_mins(1), store.failed()).await;
    assert_eq!(cause, Ok(Error::Disk));
}

//! Changes of voters that would leave no live majority are refused.

use std::collections::BTreeSet;

use super::net::Net;
use super::voters::{disks, three};
use super::{Duration, Error, Expect, put};

#[tokio::test(start_paused = true)]
async fn a_live_voter_is_not_removed_while_the_majority_needs_it() {
    let (net, disks) = (Net::new(1), disks(1));
    let leader = three(&net, &disks).await.remove(0);
    net.kill("n3");
    let refusal = Err(Error::NoLiveMajority { down: vec!["n3".into()] });
    assert_eq!(leader.remove(2).await, refusal);
    assert_eq!(leader.demote(2).await, refusal);
    assert_eq!(leader.set_voters([1, 3].into()).await, refusal);
    assert_eq!(leader.configurations(), [BTreeSet::from([1, 2, 3])]);
    leader.commit(put("a", Expect::Any)).await.unwrap();

    leader.remove(3).await.unwrap();
    leader.remove(2).await.unwrap();
    assert_eq!(leader.configurations(), [BTreeSet::from([1])]);
    leader.commit(put("b", Expect::Any)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_does_not_respond_is_not_promoted_if_the_majority_would_need_it() {
    let (net, disks) = (Net::new(1), disks(1));
    let leader = net.open(1, &disks[0]).await;
    // The node responds, but with replica 2.
    let _other = net.open(2, &disks[1]).await;
    leader.add_learner(9, "n2").await.unwrap();
    assert_eq!(leader.promote(9).await, Err(Error::NoLiveMajority { down: vec!["n2".into()] }));
    assert_eq!(leader.promote(7).await, Err(Error::Invalid), "it is not a member");
    leader.commit(put("a", Expect::Any)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_dead_voter_is_replaced_over_slow_links() {
    let (net, disks) = (Net::new(1), disks(1));
    let leader = three(&net, &disks).await.remove(0);
    let standby = net.open(4, &super::SimDisk::new(99)).await;
    leader.add_learner(4, "n4").await.unwrap();
    standby.caught_up().await.unwrap();
    net.kill("n3");
    *net.delay.lock() = Duration::from_millis(50);
    leader.set_voters([1, 2, 4].into()).await.unwrap();
    assert_eq!(leader.configurations(), [BTreeSet::from([1, 2, 4])]);
}

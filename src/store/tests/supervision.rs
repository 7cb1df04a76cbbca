//! The store's tasks after a panic.

use tokio::time::{sleep, timeout};

use super::net::{Net, eventually, options};
use super::voters::{disks, leader_of};
use super::*;
use shoal_world::task::{RestartPolicy, TaskState};

#[tokio::test(start_paused = true)]
async fn every_restartable_task_works_again_after_a_panic() {
    let (net, disks) = (Net::new(1), disks(1));
    let worlds: Vec<World> = disks.iter().zip(1..).map(|(disk, node)| simulated(disk, node)).collect();
    let mut stores: Vec<Store> = Vec::new();
    for (world, node) in worlds.iter().zip(1..) {
        let options = StoreOptions { snapshot_bytes: 8_192, ..options(node) };
        stores.push(net.try_open(options, world.clone()).await.unwrap());
        if node > 1 {
            stores[0].add_learner(node, &format!("n{node}")).await.unwrap();
            stores.last().unwrap().caught_up().await.unwrap();
            stores[0].promote(node).await.unwrap();
        }
    }
    stores[0].raise_level().await.unwrap();
    sleep(Duration::from_secs(5)).await;
    for world in &worlds {
        let tasks = world.tasks.report().into_iter().filter(|task| task.policy != RestartPolicy::Fatal);
        let names: Vec<String> = tasks.map(|task| task.name).collect();
        assert!(names.len() >= 8, "{names:?}");
        for name in names {
            assert!(world.tasks.inject_panic(&name));
            sleep(Duration::from_secs(1)).await;
            let task = world.tasks.report().into_iter().find(|task| task.name == name).unwrap();
            assert_eq!((task.state, task.restarts), (TaskState::Running, 1), "{name}");
        }
    }
    let leader = stores.iter().position(Store::leads).unwrap();
    net.kill(&format!("n{}", leader + 1));
    drop(stores.remove(leader));
    eventually("another voter leads", || leader_of(&stores).is_some()).await;
    for n in 0..200 {
        stores[0].commit(put(&n.to_string(), Expect::Any)).await.unwrap();
    }
    eventually("the compactor purges the log", || stores[0].inner.consensus.purged().is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_of_the_writer_stops_the_store_and_the_node() {
    let world = simulated(&SimDisk::new(1), 1);
    let store = Store::open(small(Driver::Task), world.clone()).await.unwrap();
    assert!(world.tasks.inject_panic("store/writer"));
    let failure = timeout(Duration::from_secs(1), world.tasks.fatal_failure()).await.unwrap();
    assert!(failure.contains("store/writer"), "{failure}");
    assert_eq!(timeout(Duration::from_secs(1), store.failed()).await, Ok(Error::Disk));
    timeout(Duration::from_secs(5), store.close()).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(world.tasks.report(), [], "no task outlives the store");
}

//! The question of a large cluster, from a worker through its replica to another worker.

use std::net::SocketAddr;
use std::path::Path;

use ractor::Actor;
use tokio::sync::watch;

use super::*;
use crate::cluster::feed::{FeedRequest, FeedStream};
use crate::supervisor::Supervisor;
use shoal_mesh::gossip;
use shoal_mesh::handle::MeshParts;
use shoal_mesh::member::Meta;
use shoal_mesh::memory::{MemoryNetwork, Switches};
use shoal_mesh::router::ActorRouter;
use shoal_model::Timestamp;
use shoal_store::{Driver, StoreOptions};
use shoal_world::World;
use shoal_world::clock::VirtualClock;
use shoal_world::disk::sim::SimDisk;
use shoal_world::entropy::SeededEntropy;

const WITHIN: Duration = Duration::from_mins(1);

/// A node's rules: counts the questions, and answers once they are `made`.
#[derive(Default)]
struct Rules {
    asked: watch::Sender<usize>,
    made: watch::Sender<bool>,
}

#[async_trait]
impl Handler<ServiceRulesReached> for Rules {
    async fn handle(&self, _: &NodeId, _: Revision) -> Result<(), Rejection> {
        self.asked.send_modify(|asked| *asked += 1);
        self.made.subscribe().wait_for(|made| *made).await.unwrap();
        Ok(())
    }
}

fn world(seed: u64) -> World {
    let clock = Arc::new(VirtualClock::starting_at(Timestamp(1_000_000)));
    World {
        clock,
        entropy: Arc::new(SeededEntropy::new(seed)),
        disk: SimDisk::new(seed).boot(),
        tasks: Default::default(),
    }
}

fn node(network: &MemoryNetwork, nth: u8) -> Mesh {
    let (me, at) = (NodeId(format!("n{nth}").into()), |nth| SocketAddr::from(([10, 0, 0, nth], 6443)));
    let (mesh, task) = Mesh::new(MeshParts {
        fabric: network.join(&me, at(nth)),
        me,
        generation: 1,
        exports: ActorRouter::default(),
        meta: Meta { addresses: vec![at(nth)], ..Meta::default() },
        peers: vec![(Some(NodeId("n1".into())), at(1))],
        world: world(nth.into()),
    });
    tokio::spawn(task.run_with(gossip::drive));
    mesh
}

#[tokio::test(start_paused = true)]
async fn pods_that_end_together_wait_for_a_follower_of_the_replica_which_is_asked_once() {
    let network = MemoryNetwork::new(Arc::new(Switches::default()));
    let [replica, asker, follower] = [1, 2, 3].map(|nth| node(&network, nth));
    for mesh in [&replica, &asker] {
        mesh.view().wait_for(|view| view.reachable().count() == 3).await.unwrap();
    }
    let options =
        StoreOptions { driver: Driver::Task, segment_bytes: 1 << 16, ..StoreOptions::new(Path::new("/d"), "n1") };
    let store = Store::open(options, world(9)).await.unwrap();
    let feed = FeedServer::new(store.clone(), Driver::Task, replica.exports());
    let _tree = Actor::spawn(None, Supervisor, (Default::default(), vec![feed.clone().child()])).await.unwrap();
    let _stream = FeedStream::open(&follower, replica.me(), FeedRequest::default()).await.unwrap();
    let (own, followers) = (Arc::new(Rules::default()), Arc::new(Rules::default()));
    own.made.send_replace(true);
    replica.exports().serve::<ServiceRulesReached>(ServiceRulesReached::ACTOR, own.clone());
    follower.exports().serve::<ServiceRulesReached>(ServiceRulesReached::ACTOR, followers.clone());

    let exit = ServiceExit { cache: Arc::default(), store: store.clone(), mesh: asker, peers: 0, within: WITHIN };
    assert!(!exit.ask_replicas(store.revision()).await, "a replica of an older release");
    RulesOfFollowers::export(feed, store.clone(), replica, WITHIN);
    let mut both = std::pin::pin!(join_all([(); 2].map(|()| exit.ask_replicas(store.revision()))));
    assert!(timeout(Duration::from_secs(5), &mut both).await.is_err());
    followers.made.send_replace(true);
    assert_eq!(timeout(Duration::from_secs(5), both).await.unwrap(), [true; 2]);
    assert_eq!((*own.asked.borrow(), *followers.asked.borrow()), (3, 1));
}

//! Gossip and Raft's calls keep working while every general thread of the node is blocked.

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::task::JoinSet;

use super::{PATIENCE, Paper, TestAuthority};
use crate::address::{Address, Class, Rejection};
use crate::handle::{Mesh, MeshParts};
use crate::join::Shut;
use crate::member::Meta;
use crate::quic::{Endpoint, PortLimits};
use crate::router::{ActorRouter, Handler, Protocol};
use crate::sender::Senders;
use shoal_model::NodeId;
use shoal_world::World;
use shoal_world::clock::SystemClock;
use shoal_world::disk::real::RealDisk;
use shoal_world::entropy::SystemEntropy;
use shoal_world::threads::{NodeRuntime, Stall, Threads};

/// Asks for the name of the thread that runs the handler.
struct ThreadName<const IS_RAFT: bool>;

impl<const IS_RAFT: bool> Protocol for ThreadName<IS_RAFT> {
    const ACTOR: &'static str = if IS_RAFT { "raft" } else { "control" };
    const VERSION: u16 = 1;
    const CLASS: Class = if IS_RAFT { Class::Raft } else { Class::Control };
    type Request = ();
    type Answer = String;

    fn senders((): &()) -> Senders {
        Senders::Members
    }
}

#[async_trait]
impl<const IS_RAFT: bool> Handler<Self> for ThreadName<IS_RAFT> {
    async fn handle(&self, _from: &NodeId, (): ()) -> Result<String, Rejection> {
        Ok(std::thread::current().name().unwrap_or_default().to_owned())
    }
}

/// Starts a node as `shoal up` does, and returns its mesh and address.
fn start(
    authority: &Arc<TestAuthority>,
    name: &str,
    seed: Option<SocketAddr>,
    tasks: &mut JoinSet<()>,
) -> (Mesh, SocketAddr) {
    let endpoint =
        Endpoint::bind(([127, 0, 0, 1], 0).into(), Paper::of(authority, name), PortLimits::default()).unwrap();
    let address = endpoint.local();
    let exports = ActorRouter::default();
    exports.serve("raft", Arc::new(ThreadName::<true>));
    exports.serve("control", Arc::new(ThreadName::<false>));
    let (mesh, task) = Mesh::new(MeshParts {
        me: NodeId(name.into()),
        generation: 1,
        fabric: endpoint.fabric(),
        exports,
        meta: Meta { addresses: vec![address], ..Meta::default() },
        peers: seed.map(|seed| (None, seed)).into_iter().collect(),
        world: World {
            clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy::new()),
            disk: Arc::new(RealDisk),
            tasks: Default::default(),
        },
    });
    Threads::Consensus.enter(|| {
        tasks.spawn(async move { endpoint.run(Arc::new(Shut(Bytes::new()))).await });
        tasks.spawn(async move { drop(Box::pin(task.run_with(crate::gossip::drive)).await) });
    });
    (mesh, address)
}

#[test]
fn nodes_meet_and_raft_calls_are_answered_while_the_general_threads_are_blocked() {
    let runtime = NodeRuntime::new().unwrap();
    runtime.block_on(async {
        let stall = Stall::begin();
        let (authority, mut tasks) = (TestAuthority::new(), JoinSet::new());
        let (_a, seed) = start(&authority, "a", None, &mut tasks);
        let (b, _) = start(&authority, "b", Some(seed), &mut tasks);
        let a = NodeId("a".into());
        let (caller, raft) = (b.clone(), Address::new(&a, "raft"));
        let call = Threads::Consensus.enter(|| {
            tokio::spawn(tokio::time::timeout(PATIENCE, async move {
                caller.view().wait_for(|view| view.members.len() == 2).await.unwrap();
                caller.call::<ThreadName<true>>(&raft, (), PATIENCE).await.unwrap()
            }))
        });
        assert_eq!(call.await.unwrap().unwrap(), "shoal-consensus");

        drop(stall);
        let thread = b.call::<ThreadName<false>>(&Address::new(&a, "control"), (), PATIENCE).await.unwrap();
        assert_ne!(thread, "shoal-consensus");
    });
}

//! The mesh as the rest of the node uses it: calls, casts, streams, watches and the members.

mod local;
mod watching;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::address::{Address, CallError, Class, Rejection};
use super::fabric::{Duplex, Fabric};
use super::links::datagrams::Datagrams;
use super::links::{Directory, LinkSettings, Links, LinksParts};
use super::member::{Life, Member, Meta, SharedView, View};
use super::router::{ActorRouter, Protocol};
use shoal_model::message_pack::decode_named;
use shoal_model::{NodeId, Timestamp};
use shoal_world::World;
use shoal_world::task::RestartPolicy;

/// How long [`Mesh::leave`] lets the goodbye take.
pub const LEAVE_WITHIN: Duration = Duration::from_secs(2);
/// How long what was said last has to leave this node.
const PARTING: Duration = Duration::from_millis(100);

/// What a mesh is made of.
pub struct MeshParts {
    /// This node.
    pub me: NodeId,
    /// Which start of the process; must be larger at every start (see [`super::membership`]).
    pub generation: u64,
    /// Connections.
    pub fabric: Arc<dyn Fabric>,
    /// Actors that others may call.
    pub exports: ActorRouter,
    /// What this node tells about itself.
    pub meta: Meta,
    /// Where to look for others first: seeds and remembered peers, by name where known.
    pub peers: Vec<(Option<NodeId>, SocketAddr)>,
    /// Clock and randomness.
    pub world: World,
}

/// A handle on the mesh. Cheap to clone.
#[derive(Clone, shoal_model::ThreadSafe)]
pub struct Mesh(Arc<Inner>);

struct Inner {
    me: NodeId,
    links: Links,
    exports: ActorRouter,
    view: watch::Receiver<SharedView>,
    meta: watch::Sender<Meta>,
    leave: mpsc::Sender<oneshot::Sender<()>>,
    located: Located,
    /// Streams of this node to itself.
    local: Mutex<local::Streams>,
}

/// Addresses that are certain.
type Located = Arc<RwLock<Option<Directory>>>;

/// The work of the mesh; runs until dropped. Dropping it ends every connection and task of the mesh.
pub struct MeshTask {
    mesh: Mesh,
    surroundings: Option<Surroundings>,
}

/// What the membership's driver works with.
pub struct Surroundings {
    /// This node.
    pub me: NodeId,
    /// Which start of the process.
    pub generation: u64,
    /// Where to look for others first.
    pub peers: Vec<(Option<NodeId>, SocketAddr)>,
    /// Where the driver puts the members as it sees them.
    pub view: watch::Sender<SharedView>,
    /// What this node tells about itself, now and as it changes.
    pub meta: watch::Receiver<Meta>,
    /// The way to other nodes.
    pub datagrams: Datagrams,
    /// Asks for the goodbye; answered once it is said.
    pub leave: mpsc::Receiver<oneshot::Sender<()>>,
    /// Clock and randomness.
    pub world: World,
}

/// How a watched actor ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActorEnd {
    /// It is no longer exported, or never was.
    Actor,
    /// Its node was declared dead by gossip, left, or started again.
    Node,
}

impl Mesh {
    /// Puts a mesh together; nothing happens until [`MeshTask::run`].
    pub fn new(parts: MeshParts) -> (Self, MeshTask) {
        Self::with_settings(parts, LinkSettings::default())
    }

    /// The same with other bounds and times than the usual.
    pub fn with_settings(parts: MeshParts, settings: LinkSettings) -> (Self, MeshTask) {
        let view = View::alone(alone(&parts, parts.world.clock.now()));
        let (view, members) = watch::channel(Arc::new(view));
        let (meta, told) = watch::channel(parts.meta);
        let (leave, leaving) = mpsc::channel(1);
        let located = Located::default();
        let (links, received) = Links::new(LinksParts {
            me: parts.me.clone(),
            generation: parts.generation,
            fabric: parts.fabric,
            exports: parts.exports.clone(),
            directory: Box::new(directory(located.clone(), members.clone(), parts.peers.clone())),
            view: members.clone(),
            rng: parts.world.entropy.fork(),
            settings,
        });
        let surroundings = Surroundings {
            me: parts.me.clone(),
            generation: parts.generation,
            peers: parts.peers,
            view,
            meta: told,
            datagrams: Datagrams::new(&links, received),
            leave: leaving,
            world: parts.world,
        };
        let local = Mutex::new(local::Streams::default());
        let inner = Inner { me: parts.me, links, exports: parts.exports, view: members, meta, leave, located, local };
        let mesh = Self(Arc::new(inner));
        (mesh.clone(), MeshTask { mesh, surroundings: Some(surroundings) })
    }

    /// Asks and waits for the answer, at most `deadline`. A call to this node itself is not encoded.
    pub async fn call<P: Protocol>(
        &self,
        to: &Address,
        request: P::Request,
        deadline: Duration,
    ) -> Result<P::Answer, CallError> {
        if to.node == self.0.me {
            let handler = self.0.exports.typed::<P>(&to.actor)?;
            return match timeout(deadline, handler.handle(&self.0.me, request)).await {
                Ok(answer) => Ok(answer?),
                Err(_) => Err(CallError::Timeout),
            };
        }
        let body = encode(&request)?;
        drop(request);
        let answer = self.0.links.call(&to.node, P::CLASS, &to.actor, P::VERSION, body, deadline).await?;
        decode_named(&answer)
            .map_err(|error| Rejection::Failed(format!("cannot decode the response from {to}: {error}")).into())
    }

    /// The same, but ends as [`CallError::Lost`] when gossip tells of the node's death meanwhile: its connection outlives it by
    /// many seconds. A node that gossip has given up already is asked as by [`Mesh::call`], since gossip may be wrong.
    pub async fn call_while_alive<P: Protocol>(
        &self,
        to: &Address,
        request: P::Request,
        deadline: Duration,
    ) -> Result<P::Answer, CallError> {
        let mut view = self.0.view.clone();
        let lives = view.borrow().reaches(&to.node);
        tokio::select! {
            biased;
            answer = self.call::<P>(to, request, deadline) => answer,
            () = watching::node_ends(&mut view, &to.node, None), if lives => Err(CallError::Lost(to.node.clone())),
        }
    }

    /// Sends without waiting for an answer: handled once, or never.
    pub async fn cast<P: Protocol>(&self, to: &Address, request: P::Request) -> Result<(), CallError> {
        if to.node == self.0.me {
            let handler = self.0.exports.typed::<P>(&to.actor)?;
            let me = self.0.me.clone();
            let handled = async move {
                let _ = handler.handle(&me, request).await;
            };
            return self.0.local.lock().begin(handled).map_err(|()| CallError::Shed(to.node.clone()));
        }
        self.0.links.cast(&to.node, P::CLASS, &to.actor, P::VERSION, encode(&request)?).await
    }

    /// Opens a byte stream; gives what the other side granted it with.
    pub async fn open(
        &self,
        to: &Address,
        class: Class,
        version: u16,
        header: Bytes,
        deadline: Duration,
    ) -> Result<(Bytes, Duplex), CallError> {
        if to.node != self.0.me {
            return self.0.links.open(&to.node, class, &to.actor, version, header, deadline).await;
        }
        let streams = self.0.exports.streams(&to.actor, version, None)?;
        let granted = timeout(deadline, streams.open(&self.0.me, version, header)).await;
        let mut stream = granted.map_err(|_| CallError::Timeout)??;
        let (near, far) = local::pair();
        let grant = stream.grant();
        let served = self.0.local.lock().begin(async move { stream.serve(far).await });
        served.map_err(|()| CallError::Shed(to.node.clone()))?;
        Ok((grant, near))
    }

    /// Waits until the actor or its node has ended. One answer, whatever happens.
    pub async fn watch(&self, actor: &Address) -> ActorEnd {
        if actor.node != self.0.me {
            return watching::watch(&self.0.links, self.0.view.clone(), actor).await;
        }
        if let Some(gone) = self.0.exports.gone(&actor.actor) {
            gone.cancelled().await;
        }
        ActorEnd::Actor
    }

    /// The members, now and as they change.
    pub fn view(&self) -> watch::Receiver<SharedView> {
        self.0.view.clone()
    }

    /// The actors that this node exports.
    pub fn exports(&self) -> &ActorRouter {
        &self.0.exports
    }

    /// The connections, for what they count and whom they reach.
    pub fn links(&self) -> &Links {
        &self.0.links
    }

    /// This node.
    pub fn me(&self) -> &NodeId {
        &self.0.me
    }

    /// Changes what this node tells about itself (its version is counted up here).
    pub fn tell(&self, change: impl FnOnce(&mut Meta)) {
        self.0.meta.send_modify(|meta| {
            let version = meta.version + 1;
            change(meta);
            meta.version = version;
        });
    }

    /// Where nodes are for certain: they are dialled there first, whatever gossip tells of them.
    pub fn locate(&self, addresses: impl Fn(&NodeId) -> Vec<SocketAddr> + Send + Sync + 'static) {
        *self.0.located.write() = Some(Box::new(addresses));
    }

    /// Ends connections to nodes that `refused` names, and takes none from them until it no longer does.
    pub fn refuse(&self, refused: impl Fn(&NodeId) -> bool + Send + Sync + 'static) {
        self.0.links.refuse(refused);
    }

    /// Says goodbye to everybody, within [`LEAVE_WITHIN`], and ends every connection.
    pub async fn leave(&self) {
        let (said, goodbye) = oneshot::channel();
        if self.0.leave.try_send(said).is_ok() {
            let _ = timeout(LEAVE_WITHIN, goodbye).await;
            // Closing a connection throws away the datagrams that have not left yet.
            tokio::time::sleep(PARTING).await;
        }
        self.0.links.stop();
    }
}

impl MeshTask {
    /// Runs the mesh; returns only where it cannot go on.
    pub async fn run(self) -> std::io::Error {
        self.run_with(alone_forever).await
    }

    /// Runs the mesh with `driver` as its membership.
    pub async fn run_with<F: Future<Output = std::io::Error>>(
        mut self,
        driver: impl FnOnce(Surroundings) -> F,
    ) -> std::io::Error {
        let links = self.mesh.0.links.clone();
        let Some(surroundings) = self.surroundings.take() else {
            return std::io::Error::other("the mesh is already running");
        };
        let tasks = surroundings.world.tasks.clone();
        // Both futures return the cause of their end, which the caller handles. Only a panic is a task failure.
        let cause = Mutex::new(None);
        let serve_links = tasks.run("mesh/links", RestartPolicy::OnFailure, || async {
            let error = links.run().await;
            *cause.lock() = Some(error);
            Ok(())
        });
        // The membership state cannot be rebuilt without a new generation, which takes a new process.
        let observer = tasks.observe("mesh/gossip", RestartPolicy::Fatal);
        let gossip = observer.attempt(async {
            let error = driver(surroundings).await;
            *cause.lock() = Some(error);
            Ok(())
        });
        tokio::select! {
            () = serve_links => {}
            outcome = gossip => if let Err(reason) = outcome {
                observer.failed(&reason);
            },
        }
        let cause = cause.lock().take();
        cause.unwrap_or_else(|| std::io::Error::other("a mesh task panicked"))
    }
}

impl Drop for MeshTask {
    fn drop(&mut self) {
        self.mesh.0.links.stop();
        self.mesh.0.local.lock().end();
    }
}

/// No membership: peers are those named at the start, a goodbye is said at once, datagrams are dropped.
async fn alone_forever(mut surroundings: Surroundings) -> std::io::Error {
    loop {
        tokio::select! {
            _ = surroundings.datagrams.receive() => {}
            Some(said) = surroundings.leave.recv() => {
                let _ = said.send(());
            }
        }
    }
}

/// Where a node is: what is certain first, then what gossip tells, then what was known at the start.
fn directory(
    located: Located,
    view: watch::Receiver<SharedView>,
    peers: Vec<(Option<NodeId>, SocketAddr)>,
) -> impl Fn(&NodeId) -> Vec<SocketAddr> + Send + Sync {
    move |node| {
        let mut addresses = located.read().as_ref().map(|addresses| addresses(node)).unwrap_or_default();
        let told = view.borrow().members.get(node).map(|member| member.meta.addresses.clone());
        let known = peers.iter().filter(|(name, _)| name.as_ref() == Some(node)).map(|(_, at)| *at);
        for at in told.into_iter().flatten().chain(known) {
            if !addresses.contains(&at) {
                addresses.push(at);
            }
        }
        addresses
    }
}

fn alone(parts: &MeshParts, since: Timestamp) -> Member {
    Member {
        node: parts.me.clone(),
        generation: parts.generation,
        incarnation: 0,
        life: Life::Alive,
        since,
        meta: Arc::new(parts.meta.clone()),
        round_trip: None,
    }
}

fn encode<T: serde::Serialize>(request: &T) -> Result<Bytes, CallError> {
    let bytes = rmp_serde::to_vec_named(request);
    bytes.map(Bytes::from).map_err(|error| Rejection::Failed(format!("cannot encode the message: {error}")).into())
}

#[cfg(test)]
mod tests;

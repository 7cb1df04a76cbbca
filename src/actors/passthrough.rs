//! Connections of the API's clients at a node that does not vote: passed on to one that does, as bytes, so that TLS and the
//! client's identity end there. A voter serves its own.
//!
//! A voter is told of each connection over the mesh and answers with a ticket, with which the connection then comes over
//! TCP: it has its own flow control there, and neither a slow client nor a long list delays what nodes tell each other.
//! Where no voter can be reached a standby answers from its copy: this node where it is one, else another. Rooms:
//! `tickets` what a node waits for that was announced.

mod tickets;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use ractor::ActorProcessingErr;
use rustls::pki_types::CertificateDer;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::tickets::{Announce, Announcements, Tickets};
use super::service::Service as Task;
use super::stopping::StoppingNodes;
use super::supervisor::Child;
use shoal_api::credentials::authn::ConnectionOrigin;
use shoal_api::server::listen::route::{MARK, Route, Routes, Ticket};
use shoal_controllers::core::kubernetes_service::ApiServers;
use shoal_kube::resource::id;
use shoal_mesh::address::{Address, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::{LiveIdentity, PeerRejection};
use shoal_mesh::member::Life;
use shoal_mesh::router::{Handler, Protocol as _};
use shoal_model::{CollectTree as _, NodeId};
use shoal_plan::net::upstreams::{self, Upstream};
use shoal_store::Store;
use shoal_store::raft::{Replica, ReplicaRole};
use shoal_view::ObjectCache;
use shoal_world::World;
use shoal_world::tick;

/// How long one node may take until a connection to it stands.
const ATTEMPT: Duration = Duration::from_millis(1500);
/// The next node is tried as well when those before have not answered for this long.
const STAGGER: Duration = Duration::from_millis(150);
/// How long a connection waits for a voter that may be restarting. client-go allows 10 s for its TLS handshake.
const RESTART_WAIT: Duration = Duration::from_secs(6);
/// How often is looked whether this node still votes, and whether connections to others still lead somewhere.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The same on a worker, for which only changes of the members matter.
const WORKER_LOOKS_EVERY: Duration = Duration::from_secs(10);
/// The client of a connection that is only tried.
const NOBODY: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The routes of a node's API.
pub struct PassThrough {
    store: Store,
    mesh: Mesh,
    live: LiveIdentity,
    world: World,
    tickets: Tickets,
    /// Connections that are served here because this node votes.
    voting: Group,
    /// Those that are served here because no voter could be reached.
    cut_off: Group,
    /// By node, what ends the connections to it.
    carried: Mutex<BTreeMap<NodeId, CancellationToken>>,
    stopping: Option<Arc<StoppingNodes>>,
    stop: CancellationToken,
}

impl PassThrough {
    /// Routes that end at the latest with `stop`. Other nodes may announce connections from here on.
    pub fn new(
        store: Store,
        mesh: Mesh,
        live: LiveIdentity,
        world: World,
        stopping: Option<Arc<StoppingNodes>>,
        stop: &CancellationToken,
    ) -> Arc<Self> {
        let routes = Arc::new(Self {
            store,
            mesh,
            live,
            world,
            tickets: Tickets::default(),
            voting: Group::new(stop),
            cut_off: Group::new(stop),
            carried: Mutex::default(),
            stopping,
            stop: stop.clone(),
        });
        routes.mesh.exports().serve::<Announcements>(Announcements::ACTOR, routes.clone());
        routes
    }

    /// The child `passthrough`. It closes connections whose route is outdated, and publishes [`ApiServers`] in `cache`.
    pub fn child(self: Arc<Self>, cache: Arc<ObjectCache>) -> Child {
        self.publish_servers(&cache);
        Task::child("passthrough", move || {
            let this = self.clone();
            let cache = cache.clone();
            async move { this.follow(&cache).await }
        })
    }

    fn publish_servers(&self, cache: &ObjectCache) {
        if self.store.is_worker() {
            return;
        }
        let voters = self.store.members().into_iter().filter(|replica| replica.standing != ReplicaRole::Learner);
        let servers = ApiServers(voters.map(|replica| replica.node).collect_tree());
        // Each controller that reads this input reacts to a change of any Node.
        cache.set_input(servers, |snapshot| snapshot.list(id::NODES, None).take(1).cloned().collect());
    }

    async fn follow(&self, cache: &ObjectCache) -> Result<(), ActorProcessingErr> {
        let mut view = self.mesh.view();
        let mut is_alone = false;
        loop {
            let every = if is_alone || self.store.is_worker() { WORKER_LOOKS_EVERY } else { LOOK_EVERY };
            if let Ok(Err(_)) = tick::wait_for(every, view.changed()).await {
                return Err("the mesh has stopped".into());
            }
            // A single voter proxies nothing, and a joining node changes the view.
            is_alone = self.votes() && self.store.members().len() == 1 && view.borrow().members.len() == 1;
            if !self.votes() {
                self.voting.end();
            }
            if self.cut_off.is_used() && (self.votes() || self.upstream(self.voters(), NOBODY).await.is_some()) {
                self.cut_off.end();
            }
            self.drop_dead();
            self.publish_servers(cache);
        }
    }

    fn votes(&self) -> bool {
        self.store.role() != ReplicaRole::Learner
    }

    /// Ends connections to nodes that gossip has given up: nothing comes from there to end them.
    fn drop_dead(&self) {
        let view = self.mesh.view().borrow().clone();
        self.carried.lock().retain(|node, token| {
            let lives = view.reaches(node);
            if !lives {
                token.cancel();
            }
            lives
        });
    }

    /// Whether this node may answer clients from its copy.
    fn is_standby(&self) -> bool {
        self.live.api_certificate().is_some()
    }

    fn voters(&self) -> Vec<NodeId> {
        self.ordered(self.store.members().into_iter().filter(|one| one.standing != ReplicaRole::Learner))
    }

    fn standbys(&self) -> Vec<NodeId> {
        self.ordered(self.store.members().into_iter().filter(|one| one.standing == ReplicaRole::Learner))
    }

    /// Other nodes, best first; none that gossip has given up.
    fn ordered(&self, replicas: impl Iterator<Item = Replica>) -> Vec<NodeId> {
        let view = self.mesh.view().borrow().clone();
        let zone = view.members.get(&view.me).map(|me| &me.meta.zone);
        let others = replicas.map(|one| NodeId(one.node.into())).filter(|node| *node != view.me);
        let known = others.filter_map(|node| view.members.get(&node));
        let lives = known.filter(|member| matches!(member.life, Life::Alive | Life::Suspect));
        let candidates = lives.map(|member| Upstream {
            node: member.node.to_string(),
            well: member.life == Life::Alive,
            near: Some(&member.meta.zone) == zone,
        });
        let order = upstreams::order(candidates.collect(), &mut self.world.entropy.fork());
        order.into_iter().map(|node| NodeId(node.into())).collect()
    }

    /// A connection to the first of `nodes` that takes one; each gets a head start.
    async fn upstream(&self, nodes: Vec<NodeId>, client: SocketAddr) -> Option<(NodeId, TcpStream)> {
        let mut nodes = nodes.into_iter();
        let mut attempts = FuturesUnordered::new();
        loop {
            match nodes.next() {
                Some(node) => attempts.push(timeout(ATTEMPT, self.attempt(node, client))),
                None if attempts.is_empty() => return None,
                None => {}
            }
            match timeout(STAGGER, attempts.next()).await {
                Ok(Some(Ok(Ok(found)))) => return Some(found),
                Ok(Some(Ok(Err(error)))) => tracing::debug!(%error, "a node did not accept a proxied API connection"),
                Ok(Some(Err(_)) | None) | Err(_) => {}
            }
        }
    }

    async fn attempt(&self, node: NodeId, client: SocketAddr) -> io::Result<(NodeId, TcpStream)> {
        let to = Address::new(&node, Announcements::ACTOR);
        let ticket = self.mesh.call::<Announcements>(&to, Announce { client }, ATTEMPT);
        let ticket = async { ticket.await.map_err(io::Error::other) };
        let addresses = self.addresses(&node);
        let (ticket, mut stream) = tokio::try_join!(ticket, TcpStream::connect(&*addresses))?;
        stream.set_nodelay(true)?;
        stream.write_all(&[&MARK[..], &ticket].concat()).await?;
        Ok((node, stream))
    }

    /// Where a node's API may be: its port has the same number for TCP and UDP. First where it is known to be.
    fn addresses(&self, node: &NodeId) -> Vec<SocketAddr> {
        let links = self.mesh.links();
        let seen = links.remote(node).filter(|_| links.is_relayed(node) == Some(false));
        let view = self.mesh.view().borrow().clone();
        let told = view.members.get(node).map(|member| member.meta.addresses.clone()).unwrap_or_default();
        seen.into_iter().chain(told.into_iter().filter(|at| Some(*at) != seen)).collect()
    }

    fn until_lost(&self, node: &NodeId) -> CancellationToken {
        self.carried.lock().entry(node.clone()).or_default().clone()
    }
}

#[async_trait]
impl Routes for PassThrough {
    fn here(&self) -> Option<CancellationToken> {
        self.votes().then(|| self.voting.enter())
    }

    async fn route(&self, client: &ConnectionOrigin) -> Route {
        if let Some(until) = self.here() {
            return Route::Here(until);
        }
        let deadline = Instant::now() + RESTART_WAIT;
        let mut found = self.upstream(self.voters(), client.address).await;
        if found.is_none() && self.is_standby() {
            return Route::Here(self.cut_off.enter());
        }
        // What another node has passed on already is passed on to voters only: there are no circles.
        if found.is_none() && client.via.is_none() {
            found = self.upstream(self.standbys(), client.address).await;
        }
        while found.is_none() && Instant::now() < deadline {
            sleep(STAGGER).await;
            found = self.upstream(self.voters(), client.address).await;
        }
        match found {
            Some((node, stream)) => Route::There(stream, self.until_lost(&node)),
            None => Route::Nowhere,
        }
    }

    fn redeem(&self, ticket: &Ticket) -> Option<ConnectionOrigin> {
        self.tickets.redeem(ticket, Instant::now())
    }

    async fn until_replica_with_peers(&self) {
        let mut view = self.mesh.view();
        loop {
            let has_peers = view.borrow_and_update().is_larger_than(1);
            if !self.store.is_worker() && (has_peers || self.store.members().len() > 1) {
                return;
            }
            if view.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    async fn until_proxy_closes(&self, client: &ConnectionOrigin) {
        match (&self.stopping, &client.via) {
            (Some(stopping), Some(proxy)) => stopping.until_closed(proxy).await,
            _ => std::future::pending().await,
        }
    }

    fn is_revoked(&self, certificate: &CertificateDer<'static>) -> bool {
        matches!(self.live.peer_of(std::slice::from_ref(certificate)), Err(PeerRejection::UserRevoked(_)))
    }

    async fn refused(&self, certificate: &CertificateDer<'static>) {
        self.live.until_rejected(certificate).await;
    }
}

#[async_trait]
impl Handler<Announcements> for PassThrough {
    async fn handle(&self, from: &NodeId, announced: Announce) -> Result<Ticket, Rejection> {
        if self.stop.is_cancelled() || !(self.votes() || self.is_standby()) {
            return Err(Rejection::Forbidden("this node does not serve the API".into()));
        }
        let mut ticket = Ticket::default();
        self.world.entropy.fill(&mut ticket);
        let client = ConnectionOrigin { address: announced.client, via: Some(from.clone()) };
        if self.tickets.give(ticket, client, Instant::now()) { Ok(ticket) } else { Err(Rejection::Busy) }
    }
}

/// Connections that end together, because what they are served for has ended. Whoever connects later is routed anew.
struct Group {
    stop: CancellationToken,
    current: Mutex<Option<CancellationToken>>,
}

impl Group {
    fn new(stop: &CancellationToken) -> Self {
        Self { stop: stop.clone(), current: Mutex::new(None) }
    }

    /// What ends a connection that begins now.
    fn enter(&self) -> CancellationToken {
        self.current.lock().get_or_insert_with(|| self.stop.child_token()).clone()
    }

    /// Whether one has begun since the last end.
    fn is_used(&self) -> bool {
        self.current.lock().is_some()
    }

    fn end(&self) {
        if let Some(ended) = self.current.lock().take() {
            ended.cancel();
        }
    }
}

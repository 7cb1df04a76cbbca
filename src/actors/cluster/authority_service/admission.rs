//! One join: who asks, with which token, under which name; then a number in the log, addresses for pods, a certificate.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{AuthorityService, rotation};
use crate::cluster::cluster_config::Entries;
use crate::cluster::members::TOKEN_AUTHORITY;
use crate::cluster::tunnel_check;
use crate::settings::sync::stored_encryption;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::identity::token::{self, TokenError, TokenRecord};
use shoal_mesh::identity::{Fingerprint, RETURNS_WITHIN, first_certificate, is_node_name, requested_key};
use shoal_mesh::join::{
    Admission, ClusterNetwork, JOIN_PROTOCOL, JoinAnswer, JoinRefusal, JoinRequest, LABELED_JOIN_PROTOCOL, MAX_PEERS,
    TokenFault, TunnelCheck, decode,
};
use shoal_mesh::member::Life;
use shoal_mesh::version::{Versions, spoken};
use shoal_model::{Cidr, CollectTree as _, IpRanges, NodeId, Timestamp};
use shoal_plan::Command;
use shoal_plan::cluster::joining::{self, Registered};
use shoal_plan::cluster::registration::initial::InitialNodeConfig;
use shoal_plan::cluster::roles;
use shoal_plan::net::cidr::next_pod_cidr;
use shoal_plan::net::ranges::{ClusterRanges, Occupied};
use shoal_store::{ReplicaRole, WORKER, level};

/// How long gossip may still list a removed node as alive. A join under its name is retried meanwhile.
const REMOVAL_SPREADS_WITHIN: Duration = Duration::from_secs(30);

impl AuthorityService {
    /// Lets a node in, or says why not. A use of the token counts once everything about the request is sound.
    pub(super) async fn admit(&self, request: &[u8]) -> Result<JoinAnswer, JoinRefusal> {
        let _waits = self.waiting.try_acquire().map_err(|_| JoinRefusal::Busy)?;
        let request: JoinRequest = decode(request).map_err(|error| JoinRefusal::Malformed(error.to_string()))?;
        check(&request)?;
        self.understands(request.mesh)?;
        let (level, able) = (self.store.level(), request.level);
        if able < level {
            return Err(JoinRefusal::Older { level, able });
        }
        // An older leader after this one would not know what to do with it.
        if request.worker && level < level::WORKERS {
            return Err(JoinRefusal::Busy);
        }
        let key = requested_key(&request.node_csr_pem).map_err(|error| JoinRefusal::Malformed(error.to_string()))?;
        let turn = self.wait_for_turn().await.map_err(|_| JoinRefusal::NoQuorum)?;
        let now = self.world.clock.now();
        if request.returns {
            return self.take_back(&request, key, now).map(|admission| JoinAnswer::Admitted(Box::new(admission)));
        }
        let is_worker_only = self.show_token(&request)?.is_worker_only;
        check_ranges(&request, &self.terms.network)?;
        if !request.can_encrypt && self.is_encrypted() {
            return Err(JoinRefusal::CannotEncrypt);
        }
        let initial = self.note_initial_config(&request)?;
        let known = self.known(&request.name, key)?;
        let node_chain_pem = self.sign(&request, now)?;
        let pod_cidr = self.addresses(&request, known.as_ref())?;
        if let Some(check) = &request.tunnel_check {
            drop(turn);
            return self.start_tunnel_check(check).await;
        }
        self.use_token(&request).await?;
        let registered = async {
            self.take_name(&request, known.is_some(), is_worker_only, now).await?;
            let is_eligible = !request.worker && !is_worker_only;
            let replica = is_eligible && self.has_room();
            let name = &request.name.0;
            let mut notes =
                vec![roles::note_join(name, &request.zone, is_eligible), joining::note_join(name, key, now)];
            notes.extend(self.note_certificate(name, &node_chain_pem));
            notes.extend(initial);
            self.register(&request.name, known.as_ref(), &pod_cidr, replica, &notes).await
        };
        self.is_join_unfinished.store(true, Ordering::Relaxed);
        let raft_id = registered.await.map_err(|status: Status| {
            tracing::error!(error = status.message, node = %request.name, "failed to register a node");
            JoinRefusal::NoQuorum
        })?;
        self.is_join_unfinished.store(false, Ordering::Relaxed);
        tracing::info!(node = %request.name, replica = raft_id, pod_cidr, "a node joined the cluster");
        Ok(JoinAnswer::Admitted(Box::new(self.admission(&request.name, node_chain_pem, raft_id, pod_cidr))))
    }

    /// Revokes the earlier certificates of the name, and records whether its new holder must stay a worker.
    async fn take_name(
        &self,
        request: &JoinRequest,
        is_known: bool,
        is_worker_only: bool,
        now: Timestamp,
    ) -> Result<(), Status> {
        if is_known {
            self.refuse_certificates(&request.name, now).await?;
        } else {
            self.revoke_predecessor(&request.name, now).await?;
        }
        if is_worker_only {
            self.record_worker_only(&request.name, &request.token.id).await
        } else {
            self.forget_worker_only(&request.name).await
        }
    }

    /// Has the live replicas, voters first, listen for the probes of a joining node.
    async fn start_tunnel_check(&self, check: &TunnelCheck) -> Result<JoinAnswer, JoinRefusal> {
        if !self.is_encrypted() {
            return Ok(JoinAnswer::CheckTunnel { is_encrypted: false, peers: Vec::new() });
        }
        let view = self.view.borrow().clone();
        let (standbys, voters): (Vec<_>, Vec<_>) =
            self.store.members().into_iter().partition(|one| one.standing == ReplicaRole::Learner);
        let replicas = voters.into_iter().chain(standbys).map(|one| NodeId(one.node.into()));
        let live: Vec<_> = replicas.filter(|node| *node == view.me || view.reaches(node)).collect();
        let peers = tunnel_check::start(&self.mesh, &live, check).await?;
        Ok(JoinAnswer::CheckTunnel { is_encrypted: true, peers })
    }

    /// Joins run one at a time, because two must not get the same addresses. The waiting joins share the read barrier:
    /// the write of each finished join is already applied on this replica.
    async fn wait_for_turn(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, Status> {
        self.cluster_config.refresh().await?;
        let turn = self.turn.lock().await;
        if self.is_join_unfinished.load(Ordering::Relaxed) || !self.is_open() {
            self.cluster_config.refresh().await?;
        }
        self.see_applied().await?;
        Ok(turn)
    }

    /// What the node would say of its certificate with its first write.
    fn note_certificate(&self, name: &str, chain_pem: &str) -> Option<Command> {
        let (issuer, ends) = (self.authority().ok()?.fingerprint(), first_certificate(chain_pem).ok()?.not_after);
        Some(rotation::note(name, rotation::report(issuer, ends, &self.live.bundle())))
    }

    /// The requested labels and taints. The labels are limited to those that NodeRestriction allows.
    fn note_initial_config(&self, request: &JoinRequest) -> Result<Option<Command>, JoinRefusal> {
        let initial = InitialNodeConfig::parse(&request.labels, &request.taints)
            .map_err(|expected| JoinRefusal::Malformed(format!("expected {expected}")))?;
        let name: &str = &request.name.0;
        let snapshot = self.cache.snapshot();
        let existing = snapshot.get(&shoal_model::ObjectKey::new(id::NODES, "", name));
        Ok(initial.note(name, existing.map(|node| &**node)))
    }

    /// A new cluster accepts nodes before it has stored its settings.
    fn is_encrypted(&self) -> bool {
        stored_encryption(&self.store).unwrap_or(self.terms.network.is_encrypted)
    }

    fn admission(&self, name: &NodeId, node_chain_pem: String, raft_id: u64, pod_cidr: String) -> Admission {
        Admission {
            name: name.clone(),
            node_chain_pem,
            authorities_pem: self.live.bundle().pem(),
            raft_id,
            network: ClusterNetwork { pod_cidr, is_encrypted: self.is_encrypted(), ..self.terms.network.clone() },
            peers: self.peers(name),
            founding: self.live.founding(),
        }
    }

    /// Another certificate for a member whose own has ended, for the very key that the register has: it was off, or cut off.
    fn take_back(&self, request: &JoinRequest, key: Fingerprint, now: Timestamp) -> Result<Admission, JoinRefusal> {
        let known = joining::registered(&self.cache.snapshot(), &request.name.0);
        let known = known.filter(|known| known.key.is_some_and(|(known, _)| known == key));
        let known = known.ok_or_else(|| JoinRefusal::NotAMember(request.name.clone()))?;
        let since = known.key.map(|(_, since)| since).unwrap_or_default();
        let late = now.since(since) > self.terms.lifetimes.node + RETURNS_WITHIN;
        if late || self.live.revocations().refuse(&request.name, since) {
            return Err(JoinRefusal::NotAMember(request.name.clone()));
        }
        let chain = self.sign(request, now)?;
        tracing::info!(node = %request.name, "a node with an expired certificate rejoined");
        Ok(self.admission(&request.name, chain, known.replica.unwrap_or_default(), known.pod_cidr))
    }

    /// Whether the members that are there speak what the new node does: one that they do not understand would be a member
    /// in the log that nobody reaches.
    fn understands(&self, asked: Versions) -> Result<(), JoinRefusal> {
        let own = spoken();
        let view = self.view.borrow();
        let others = view.reachable().map(|member| member.meta.protocol).filter(|newest| *newest > 0);
        let newest = others.min().unwrap_or(own.newest).min(own.newest);
        let cluster = Versions { oldest: own.oldest.min(newest), newest };
        if asked.meet(cluster) { Ok(()) } else { Err(JoinRefusal::Mesh(cluster)) }
    }

    /// What is known under the name. It is its node's alone, also while that is dead, until somebody removes it; only one that
    /// missed the answer to its join asks for the same again.
    fn known(&self, name: &NodeId, key: Fingerprint) -> Result<Option<Registered>, JoinRefusal> {
        let known = joining::registered(&self.cache.snapshot(), &name.0);
        let is_recent = |at: Timestamp| self.world.clock.now().since(at) < REMOVAL_SPREADS_WITHIN;
        let was_just_removed = self.live.revocations().iter().any(|(node, at)| node == name && is_recent(at));
        let view = self.view.borrow();
        let lives = view.members.get(name).is_some_and(|member| matches!(member.life, Life::Alive | Life::Suspect));
        if lives && known.is_none() && was_just_removed {
            return Err(JoinRefusal::Busy);
        }
        if lives || *name == view.me {
            return Err(JoinRefusal::NameTaken(name.clone()));
        }
        drop(view);
        if known.as_ref().is_some_and(|known| known.key.is_none_or(|(known, _)| known != key)) {
            return Err(JoinRefusal::NameTaken(name.clone()));
        }
        Ok(known)
    }

    /// The token's record as it is now, without a use.
    fn show_token(&self, request: &JoinRequest) -> Result<TokenRecord, JoinRefusal> {
        let name = request.token.secret_name().ok_or(JoinRefusal::Token(TokenFault::Unknown))?;
        let page = self.cluster_config.read(id::SECRETS, &name).map_err(|_| JoinRefusal::NoQuorum)?;
        let entries = self.after_use(request, page.as_ref().map(|page| &page.entries))?;
        TokenRecord::from_secret_data(&entries).map_err(|error| JoinRefusal::Malformed(error.to_string()))
    }

    async fn use_token(&self, request: &JoinRequest) -> Result<(), JoinRefusal> {
        let name = request.token.secret_name().ok_or(JoinRefusal::Token(TokenFault::Unknown))?;
        let change =
            |known: Option<&Entries>| -> Result<Entries, Used> { self.after_use(request, known).map_err(Used) };
        self.cluster_config.change(id::SECRETS, &name, change).await.map_err(|Used(refusal)| refusal)
    }

    fn after_use(&self, request: &JoinRequest, known: Option<&Entries>) -> Result<Entries, JoinRefusal> {
        let record = known.map(TokenRecord::from_secret_data).transpose();
        let record = record.map_err(|error| JoinRefusal::Malformed(error.to_string()))?;
        let used = token::admit(record.as_ref(), &request.token, self.world.clock.now());
        let pinned = known.and_then(|known| known.get_key_value(TOKEN_AUTHORITY));
        let is_current = pinned.is_none_or(|(_, pinned)| *pinned == self.live.bundle().signing().to_string());
        let used = used.and_then(|record| if is_current { Ok(record) } else { Err(TokenError::Unknown) });
        let pinned = pinned.map(|(key, value)| (key.clone(), value.clone()));
        used.map(|record| record.to_secret_data().into_iter().chain(pinned).collect_tree()).map_err(|error| {
            JoinRefusal::Token(match error {
                TokenError::Expired { .. } => TokenFault::Expired,
                TokenError::Spent => TokenFault::Spent,
                TokenError::Unknown | TokenError::WrongSecret => TokenFault::Unknown,
            })
        })
    }

    fn sign(&self, request: &JoinRequest, now: Timestamp) -> Result<String, JoinRefusal> {
        let authority = self.authority().map_err(|_| JoinRefusal::NoQuorum)?;
        let lifetime = self.terms.lifetimes.node;
        let signed = authority.sign_node(&request.node_csr_pem, &request.name, lifetime, now);
        signed.map_err(|error| JoinRefusal::Malformed(error.to_string()))
    }

    /// Addresses for the node's pods: those it had, else the first that nobody has.
    fn addresses(&self, request: &JoinRequest, known: Option<&Registered>) -> Result<String, JoinRefusal> {
        if let Some(known) = known.filter(|known| !known.pod_cidr.is_empty()) {
            return Ok(known.pod_cidr.clone());
        }
        let snapshot = self.cache.snapshot();
        if joining::count(&snapshot) >= joining::MAX_NODES {
            return Err(JoinRefusal::NoRoom);
        }
        let mut taken = joining::taken(&snapshot);
        let view = self.view.borrow();
        // A member may not have written its object yet. Of gossip's ranges only those count that a member could have.
        let members = self.store.members().into_iter().map(|one| NodeId(one.node.into()));
        let prefix = |range: &Cidr| self.terms.node_prefix.of(range.family());
        let told = members.filter_map(|node| view.members.get(&node)).flat_map(|member| {
            ranges(&member.meta.pod_cidr).filter(|range| member.node == view.me || range.prefix() >= prefix(range))
        });
        taken.extend(told);
        let assign = |cluster: Cidr| {
            let is_free = |wanted: &Cidr| cluster.covers(*wanted) && taken.iter().all(|other| !other.overlaps(*wanted));
            let next = || next_pod_cidr(cluster, prefix(&cluster), &taken).ok();
            ranges(&request.pod_cidr).find(is_free).or_else(next).map(|range| range.to_string())
        };
        let assigned: Option<Vec<String>> = self.terms.cluster_cidr.iter().map(assign).collect();
        assigned.map(|all| all.join(",")).ok_or(JoinRefusal::NoRoom)
    }

    /// The node's object, and a number in the log where it gets a `replica`. A node that comes back under its name has a new number.
    pub(super) async fn register(
        &self,
        name: &NodeId,
        known: Option<&Registered>,
        pod_cidr: &str,
        replica: bool,
        notes: &[Command],
    ) -> Result<u64, Status> {
        let write = |number| {
            let command = joining::register(&name.0, known, number, pod_cidr, self.terms.cloud, self.world.clock.now());
            self.cluster_config.execute(joining::with_notes(command, notes))
        };
        // No other code adds a replica, so neither a label nor a request of the node gets past this.
        if !replica || self.is_worker_only(&name.0)? {
            // In this order: a standby that was removed and is not registered as a worker would never be told.
            write(WORKER).await?;
            return self.remove_replicas(name).await.map(|()| WORKER);
        }
        let raft_id = joining::replica_number(self.world.clock.now(), &mut self.world.entropy.fork());
        let failed = |error: shoal_store::Error| Status::internal(error.to_string());
        self.remove_replicas(name).await?;
        write(raft_id).await?;
        self.store.add_learner(raft_id, name.0.as_ref()).await.map_err(failed)?;
        Ok(raft_id)
    }

    /// Whom a newcomer asks first. In a large cluster the voters: it reads who else is there from one of them.
    fn peers(&self, except: &NodeId) -> Vec<(NodeId, Vec<SocketAddr>)> {
        let view = self.view.borrow();
        let others = view.reachable().filter(|member| member.node != *except && !member.meta.addresses.is_empty());
        let (is_large, replicas) = (view.members.len() > self.terms.peers + 1, self.store.members());
        let votes =
            |node: &NodeId| replicas.iter().any(|one| *one.node == *node.0 && one.standing != ReplicaRole::Learner);
        let others = others.filter(|member| !is_large || votes(&member.node));
        others.take(MAX_PEERS).map(|member| (member.node.clone(), member.meta.addresses.clone())).collect()
    }
}

/// A refusal, as the cluster configuration's error.
struct Used(JoinRefusal);

impl From<Status> for Used {
    fn from(_: Status) -> Self {
        Self(JoinRefusal::NoQuorum)
    }
}

fn check(request: &JoinRequest) -> Result<(), JoinRefusal> {
    if !(JOIN_PROTOCOL..=LABELED_JOIN_PROTOCOL).contains(&request.protocol) {
        return Err(JoinRefusal::Protocol { oldest: JOIN_PROTOCOL, newest: LABELED_JOIN_PROTOCOL });
    }
    if !is_node_name(&request.name.0) {
        return Err(JoinRefusal::Malformed(format!("{:?} is not a valid node name", request.name.0)));
    }
    if request.addresses.is_empty() && !request.returns {
        return Err(JoinRefusal::Malformed("it contains no node address".into()));
    }
    Ok(())
}

/// Refuses a node whose machine uses addresses of the cluster's ranges.
fn check_ranges(request: &JoinRequest, network: &ClusterNetwork) -> Result<(), JoinRefusal> {
    let ClusterNetwork { cluster_cidr, service_cidr, .. } = network;
    let subnets = request.subnets.iter().map(|range| Occupied { is_route: false, range: *range });
    let mut occupied = subnets.chain(request.routes.iter().map(|range| Occupied { is_route: true, range: *range }));
    let cluster = ClusterRanges::parse(cluster_cidr, service_cidr);
    if cluster.is_some_and(|cluster| occupied.any(|one| cluster.conflicts_with(one))) {
        return Err(JoinRefusal::RangeConflict {
            cluster_cidr: cluster_cidr.clone(),
            service_cidr: service_cidr.clone(),
        });
    }
    Ok(())
}

fn ranges(text: &str) -> impl Iterator<Item = Cidr> {
    text.parse().into_iter().flat_map(IpRanges::iter)
}

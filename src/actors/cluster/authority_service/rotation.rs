//! One authority after the other: the next step is `plan::authority`'s to choose; here it is carried out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;

use super::AuthorityService;
use crate::cluster::cluster_config::{AUTHORITIES, BUNDLE, Entries, LEAVING, Page, REVOKED, ROTATION};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::identity::{Bundle, Fingerprint, PAGE, Trusted};
use shoal_model::authority::{self, Holding, RotationStep};
use shoal_model::{CollectTree as _, NodeId, ObjectKey, Timestamp};
use shoal_plan::{Command, Snapshot, write};
use shoal_store::raft::ReplicaRole;

/// Steps in one look: make, publish, sign, forget.
const MAX_STEPS: usize = 8;
/// Annotation of a Node: what it says of its certificate, see [`report`].
pub const CERTIFICATE: &str = "shoal.dev/certificate";

impl AuthorityService {
    /// Takes every step that can be taken now. Gives how long to wait before the next look, where that is soon.
    ///
    /// # Errors
    /// Where one could not be taken; the next look tries again.
    pub async fn keep(&self) -> Result<Option<Duration>, Status> {
        let _turn = self.turn.lock().await;
        self.mend().await?;
        self.advance().await?;
        self.see_off().await
    }

    /// Writes anew what the cluster keeps about itself and nobody can read any more, from what this node knows. Who was
    /// refused is only written by a node that knows of any: an empty list would let them in again.
    async fn mend(&self) -> Result<(), Status> {
        let bundle = Entries::from([(BUNDLE.into(), self.live.bundle().pem())]);
        let refused: Entries = self.live.revocations().to_data().into_iter().take(PAGE).collect_tree();
        let empty = [LEAVING, ROTATION].map(|name| (name, Entries::new()));
        for (name, entries) in [(AUTHORITIES, bundle), (REVOKED, refused)].into_iter().chain(empty) {
            if self.cluster_config.read(id::CONFIG_MAPS, name).is_err() && (name != REVOKED || !entries.is_empty()) {
                tracing::warn!(name, "the cluster's CA state cannot be decoded; rewriting it");
                self.cluster_config.rewrite(name, &entries).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn advance(&self) -> Result<(), Status> {
        for _ in 0..MAX_STEPS {
            let state = self.rotation_state()?;
            let successor = self.identity.lock().successor().map(shoal_mesh::identity::SigningAuthority::fingerprint);
            let input = state.input(successor, self.terms.lifetimes.node);
            let step = self.retirement.lock().next_step(&input, self.world.clock.now());
            // The next leader must be able to go on from here.
            if !self.holds_key.load(Ordering::Relaxed) {
                return self.publish().await;
            }
            match step {
                RotationStep::Wait { .. } => return self.publish().await,
                RotationStep::Generate => {
                    if state.requested.is_none() {
                        self.store_request(authority::AUTOMATIC_OVERLAP).await?;
                    }
                    self.generate()?;
                }
                RotationStep::Publish(_) => self.publish().await?,
                RotationStep::Sign(_) => self.sign_with_successor()?,
                RotationStep::Forget(key) => self.forget(key)?,
            }
            tracing::info!(?step, "CA rotation advanced");
            self.publish().await?;
        }
        Ok(())
    }

    /// A cluster that was recovered by a node without the authority's key gets a new authority: it is published beside the old
    /// one, whose certificates count until their end.
    ///
    /// # Errors
    /// Where it could not be kept.
    pub fn found_anew(&self) -> Result<(), Status> {
        if self.store.lineage().count() == 0
            || self.store.members().iter().any(|one| one.standing == ReplicaRole::Voter)
        {
            return Ok(());
        }
        let now = self.world.clock.now();
        let mut identity = self.identity.lock();
        // `keys::repair` fetches a damaged key from a standby, or waits for an administrator's consent.
        if shoal_mesh::identity::has_lost_ca_key(identity.directory()) {
            return Ok(());
        }
        identity.found_anew(&self.terms.lifetimes, now).map_err(failed)?;
        tracing::warn!("the cluster's CA key is lost; this node generated a new CA");
        self.live.trust(identity.bundle()).map_err(failed)?;
        self.live.renew(identity.node()).map_err(failed)
    }

    pub(super) fn generate(&self) -> Result<(), Status> {
        let now = self.world.clock.now();
        let mut identity = self.identity.lock();
        identity.generate_successor(now).map_err(failed)?;
        self.live.trust(identity.bundle()).map_err(failed)
    }

    fn sign_with_successor(&self) -> Result<(), Status> {
        let now = self.world.clock.now();
        let mut identity = self.identity.lock();
        identity.switch(&self.terms.lifetimes, now).map_err(failed)?;
        self.live.trust(identity.bundle()).map_err(failed)?;
        self.live.renew(identity.node()).map_err(failed)
    }

    fn forget(&self, key: Fingerprint) -> Result<(), Status> {
        let mut identity = self.identity.lock();
        let bundle = identity.bundle().without(key).map_err(failed)?;
        identity.trust(bundle).map_err(failed)?;
        self.live.trust(identity.bundle()).map_err(failed)
    }

    /// Writes the bundle where everybody reads it.
    pub(super) async fn publish(&self) -> Result<(), Status> {
        let pem = self.identity.lock().bundle().pem();
        let change =
            |_: Option<&Entries>| -> Result<Entries, Status> { Ok(Entries::from([(BUNDLE.into(), pem.clone())])) };
        self.cluster_config.change(id::CONFIG_MAPS, AUTHORITIES, change).await
    }
}

/// What nodes say of their certificates. Who says nothing that can be read counts like one that has said nothing: it tells
/// again within seconds, where it lives.
pub(super) fn holdings(snapshot: &Snapshot) -> BTreeMap<NodeId, Holding> {
    let unreadable = snapshot.unreadable().filter(|object| object.key.is(id::NODES));
    let told = snapshot.list(id::NODES, None).chain(unreadable).filter_map(|node| {
        let text = node.meta.annotations.as_ref()?.get(CERTIFICATE)?;
        let holding = read_report(text);
        if holding.is_none() {
            tracing::warn!(node = %node.key.name, annotation = CERTIFICATE, text, "cannot decode the certificate status that a node reports");
        }
        Some((NodeId(node.key.name.clone()), holding?))
    });
    told.collect_tree()
}

/// A node's own words: issuer, end (RFC 3339), trusted authorities, separated by spaces.
pub fn report(issuer: Fingerprint, ends: Timestamp, trusted: &Bundle) -> String {
    let trusts: BTreeSet<Fingerprint> = trusted.authorities().iter().map(Trusted::key).collect_tree();
    let trusts: Vec<String> = trusts.iter().map(ToString::to_string).collect();
    format!("{issuer} {} {}", ends.rfc3339_micro(), trusts.join(" "))
}

/// Puts a [`report`] on the Node.
pub fn note(node: &str, report: String) -> Command {
    write::annotations_at(ObjectKey::new(id::NODES, "", node), None, json!({ CERTIFICATE: report }))
}

fn read_report(text: &str) -> Option<Holding> {
    let mut words = text.split_whitespace();
    let issuer = words.next()?.parse().ok()?;
    let ends = Timestamp::parse(words.next()?)?;
    let trusts = words.map(str::parse).collect::<Result<_, _>>().ok()?;
    Some(Holding { issuer, ends, trusts })
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

/// The bundle that a page of [`AUTHORITIES`] has.
///
/// # Errors
/// Where it has none that can be read.
pub fn bundle_of(page: &Page) -> Result<Bundle, Status> {
    let pem = page.entries.get(BUNDLE).ok_or_else(|| failed("the CA bundle is missing"))?;
    Bundle::from_pem(pem).map_err(failed)
}

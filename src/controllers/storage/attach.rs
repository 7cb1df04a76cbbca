//! Attach and detach: the VolumeAttachments of a CSI volume, and its entries in the status of nodes.
//!
//! One key stands for one volume on all nodes, so that no two plans attach it at once. `index` finds the objects that concern it.
//! `docs/use/csi.md` says why a forced detach is safe.

pub(super) mod index;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{AttachedVolume, Node};
use k8s_openapi::api::storage::v1::{VolumeAttachment, VolumeAttachmentStatus};
use serde_json::json;

use crate::core::node::is_out_of_service;
use index::{AttachIndex, named_by};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::cluster::fencing;
use shoal_plan::select;
use shoal_plan::storage::attachment::{self, CsiVolumeId};
use shoal_plan::storage::{ClaimFacts, VolumeRef};
use shoal_plan::{Command, Plan, Snapshot, write};

/// On an attachment: the unique name of its volume. One without it is not this controller's.
const VOLUME: &str = "shoal.dev/volume";
/// On an attachment: how long after the declaration of its node's death every pod that has used it has been stopped.
const FENCED_AFTER: &str = "shoal.dev/fenced-after-seconds";
/// The same for pods that are not fenced: Kubernetes' wait for an unmount.
const UNFENCED_WAIT: Duration = Duration::from_mins(6);
/// On an attachment of a dead node: since when no pod needs the volume there. [`UNFENCED_WAIT`] counts from this time.
const DETACH_REQUESTED: &str = "shoal.dev/detach-requested";

/// A CSI volume and the nodes that have or want it.
struct Attachable<'s> {
    id: CsiVolumeId<'s>,
    /// The PersistentVolume that new attachments name.
    source: Option<&'s Arc<Object>>,
    is_exclusive: bool,
    nodes: BTreeMap<String, OnNode<'s>>,
    snapshot: &'s Snapshot,
}

#[derive(Default)]
struct OnNode<'s> {
    /// Those that use the volume and have not ended.
    pods: Vec<&'s Arc<Object>>,
    attachment: Option<&'s Arc<Object>>,
}

/// The volumes that a change concerns.
pub(super) fn marks(object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
    let index = snapshot.projection::<AttachIndex>();
    let mut keys = named_by(object);
    let volume_of = |claim: &ObjectKey| ClaimFacts::of(snapshot.get(claim)?).ok()?.volume();
    let through: Vec<ObjectKey> = match &object.key {
        key if key.is(id::PODS) => keys.iter().filter_map(volume_of).collect(),
        key if key.is(id::PERSISTENT_VOLUME_CLAIMS) => {
            ClaimFacts::of(object).ok().and_then(|claim| claim.volume()).into_iter().collect()
        }
        key => index.naming(key).cloned().collect(),
    };
    keys.extend(through.iter().filter_map(|key| snapshot.get(key)).flat_map(|one| named_by(one)));
    keys.retain(|key| key.is(id::VOLUME_ATTACHMENTS));
    keys
}

pub(super) fn plan(key: &ObjectKey, snapshot: &Snapshot, now: Timestamp) -> Result<Plan, DecodeError> {
    let Some(id) = CsiVolumeId::parse(&key.name) else { return Ok(Plan::default()) };
    let volume = Attachable::read(id, key, snapshot)?;
    let pods = volume.nodes.values().flat_map(|on| &on.pods).filter(|_| volume.is_exclusive);
    // Below the failure policy's feature level, nodes publish an exclusive volume only to at-most-one pods.
    let pods = pods.filter(|pod| snapshot.failure_policy().is_none() && fencing::record(pod).is_none());
    let unfenced = pods.filter(|pod| !fencing::is_at_most_one(pod) && !pod.is_terminating());
    let mut plan = Plan::of(unfenced.map(|pod| write::annotate(pod, fencing::AT_MOST_ONE, Some("true"))).collect());
    if !plan.commands.is_empty() {
        return Ok(plan);
    }
    for (name, on) in &volume.nodes {
        let node = snapshot.get(&ObjectKey::new(id::NODES, "", name));
        // Of a node that cannot be read nobody knows what it uses.
        if node.is_none_or(|node| node.is_readable()) {
            let commands = volume.step(name, node, on, now, &mut plan)?;
            plan.commands.extend(commands);
        }
    }
    Ok(plan)
}

impl<'s> Attachable<'s> {
    fn read(id: CsiVolumeId<'s>, key: &ObjectKey, snapshot: &'s Snapshot) -> Result<Self, DecodeError> {
        let index = snapshot.projection::<AttachIndex>();
        let naming = |key: &ObjectKey| index.naming(key).filter_map(|key| snapshot.get(key)).collect::<Vec<_>>();
        let driver = snapshot.get(&ObjectKey::new(id::CSI_DRIVERS, "", id.driver));
        let mut all = Self { id, source: None, is_exclusive: false, nodes: BTreeMap::new(), snapshot };
        for object in naming(key) {
            if object.key.is(id::NODES) {
                all.nodes.entry(object.key.name.to_string()).or_default();
            } else if object.key.is(id::VOLUME_ATTACHMENTS) {
                let node = object.view::<VolumeAttachment>()?.spec.node_name.clone();
                all.nodes.entry(node).or_default().attachment = Some(object);
            } else if attachment::is_required(driver.map(AsRef::as_ref)) {
                let volume = VolumeRef::of(object)?;
                all.is_exclusive |= volume.is_exclusive();
                let pods = claim_of(&volume, snapshot).map(naming).unwrap_or_default();
                for pod in pods.into_iter().filter(|pod| !pod.is_ended_pod()) {
                    all.source = Some(object);
                    all.nodes.entry(pod.pod_node().unwrap_or_default().to_owned()).or_default().pods.push(pod);
                }
            }
        }
        Ok(all)
    }

    fn step(
        &self,
        name: &str,
        node: Option<&Arc<Object>>,
        on: &OnNode<'_>,
        now: Timestamp,
        plan: &mut Plan,
    ) -> Result<Vec<Command>, DecodeError> {
        let Some(attachment) = on.attachment else {
            return Ok(self.list(node, false)?.into_iter().chain(self.attach(name, on)).collect());
        };
        let status = attachment.view::<VolumeAttachment>()?.status.clone().unwrap_or_default();
        if attachment.is_terminating() {
            let failure = status.detach_error.and_then(|error| error.message);
            let warning = failure.map(|why| write::event(attachment, true, "FailedDetachVolume", why));
            return Ok(self.list(node, false)?.into_iter().chain(warning).collect());
        }
        let noted = select::annotation(attachment, FENCED_AFTER).and_then(|seconds| seconds.parse().ok());
        let noted = noted.map_or(UNFENCED_WAIT, Duration::from_secs);
        let needed = self.fenced_after(on);
        if needed > noted {
            return Ok(vec![write::annotate(attachment, FENCED_AFTER, Some(&needed.as_secs().to_string()))]);
        }
        let requested = select::annotation(attachment, DETACH_REQUESTED).and_then(Timestamp::parse);
        if on.is_wanted() && requested.is_some() {
            return Ok(vec![write::annotate(attachment, DETACH_REQUESTED, None)]);
        }
        if on.is_wanted() {
            return self.report(node, on, status);
        }
        let typed = node.map(|node| node.view::<Node>()).transpose()?.unwrap_or_default();
        let is_unfenced = noted >= UNFENCED_WAIT && self.snapshot.failure_policy().is_some();
        // A removed node cannot confirm the unmount, so its volume counts as in use, as in Kubernetes.
        let is_abandoned = node.is_none() && is_unfenced && on.pods.is_empty();
        let is_used = is_abandoned || !on.pods.is_empty() || self.id.is_used_by(&typed);
        if is_used && !is_out_of_service(&typed) {
            let left = if is_abandoned { Some(Duration::ZERO) } else { self.until_forced(name, &typed, on, noted) };
            let Some(left) = left else { return Ok(Vec::new()) };
            if is_unfenced && requested.is_none() {
                return Ok(vec![write::annotate(attachment, DETACH_REQUESTED, Some(&now.rfc3339()))]);
            }
            let unmount_wait = requested.map(|since| UNFENCED_WAIT.saturating_sub(now.since(since)));
            if plan.waits(left.max(unmount_wait.unwrap_or_default())) {
                return Ok(Vec::new());
            }
        }
        let why = format!("detaching {} without an unmount: node {name} is down", self.id.handle);
        let forced = node.filter(|_| is_used).map(|node| write::event(node, true, "ForcedDetachVolume", why));
        Ok(self.list(node, false)?.into_iter().chain([write::delete(attachment)]).chain(forced).collect())
    }

    /// How much longer the node must stay declared before a forced detach; `None` if waiting does not permit one.
    fn until_forced(&self, name: &str, node: &Node, on: &OnNode<'_>, noted: Duration) -> Option<Duration> {
        let is_fenced = noted < UNFENCED_WAIT;
        let is_declared = if is_fenced { fencing::declaration(node).is_some() } else { fencing::is_declared(node) };
        // Such a pod may still be writing, and no replacement is waiting for the volume.
        let is_held = on.pods.iter().any(|pod| fencing::is_at_most_one(pod) && !fencing::is_fenced(pod));
        let deadlines = on.pods.iter().filter_map(|pod| fencing::stopped_after(pod).ok().flatten());
        let wait = deadlines.fold(noted, Duration::max);
        (is_declared && !is_held).then(|| wait.saturating_sub(self.snapshot.declared_for(name)))
    }

    /// Makes a node's attachment, or tells its pods who has the volume.
    fn attach(&self, node: &str, on: &OnNode<'_>) -> Vec<Command> {
        let Some(source) = self.source.filter(|_| on.is_wanted()) else { return Vec::new() };
        if let Some(why) = self.conflict(node, on) {
            return on.tell(
                true,
                "FailedAttachVolume",
                &format!("Multi-Attach error for volume {:?} {why}", source.key.name),
            );
        }
        let annotations =
            json!({ VOLUME: self.id.unique_name(), FENCED_AFTER: self.fenced_after(on).as_secs().to_string() });
        let body = json!({
            "apiVersion": "storage.k8s.io/v1",
            "kind": "VolumeAttachment",
            "metadata": { "name": self.id.attachment(node).name, "annotations": annotations },
            "spec": { "attacher": self.id.driver, "nodeName": node, "source": { "persistentVolumeName": source.key.name } },
        });
        vec![Command::Create { resource: id::VOLUME_ATTACHMENTS, namespace: String::new(), body }]
    }

    /// Why another node comes first. Attachments are looked up by name: one that is not ours, or cannot be read, counts too.
    fn conflict(&self, node: &str, on: &OnNode<'_>) -> Option<String> {
        self.is_exclusive.then_some(())?;
        let known = self.snapshot.list(id::NODES, None).map(|node| &*node.key.name);
        let names: BTreeSet<&str> = known.chain(self.nodes.keys().map(String::as_str)).collect_tree();
        let holder = names.into_iter().find(|name| self.snapshot.get(&self.id.attachment(name)).is_some());
        let first = || self.nodes.iter().find(|(_, on)| on.is_wanted()).map(|(name, _)| name.as_str());
        let holder = holder.or_else(first).filter(|holder| *holder != node)?;
        let users = self.nodes.get(holder).into_iter().flat_map(|other| &other.pods);
        let visible = users.filter(|user| on.pods.iter().all(|pod| pod.key.namespace == user.key.namespace));
        Some(match visible.map(|pod| &*pod.key.name).collect::<Vec<_>>().join(", ").as_str() {
            "" => "Volume is already exclusively attached to one node and can't be attached to another".to_owned(),
            names => format!("Volume is already used by pod(s) {names}"),
        })
    }

    /// Passes the attacher's outcome on to the node and its pods.
    fn report(
        &self,
        node: Option<&Arc<Object>>,
        on: &OnNode<'_>,
        status: VolumeAttachmentStatus,
    ) -> Result<Vec<Command>, DecodeError> {
        let name = self.source.map_or("", |source| &source.key.name);
        let listing = self.list(node, status.attached)?;
        let events = match (status.attached, status.attach_error.and_then(|error| error.message)) {
            (true, _) if listing.is_some() => {
                on.tell(false, "SuccessfulAttachVolume", &format!("AttachVolume.Attach succeeded for volume {name:?}"))
            }
            (false, Some(why)) => {
                on.tell(true, "FailedAttachVolume", &format!("AttachVolume.Attach failed for volume {name:?} : {why}"))
            }
            _ => Vec::new(),
        };
        Ok(listing.into_iter().chain(events).collect())
    }

    /// Puts the volume into a node's `volumesAttached`, or takes it out, where that is a change.
    fn list(&self, node: Option<&Arc<Object>>, is_attached: bool) -> Result<Option<Command>, DecodeError> {
        let Some(node) = node else { return Ok(None) };
        let (typed, name) = (node.view::<Node>()?, self.id.unique_name());
        if self.id.is_attached_to(&typed) == is_attached {
            return Ok(None);
        }
        let mut all = typed.status.as_ref().and_then(|status| status.volumes_attached.clone()).unwrap_or_default();
        all.retain(|one| one.name != name);
        all.extend(is_attached.then(|| AttachedVolume { name, device_path: String::new() }));
        let all = Some(all).filter(|all| !all.is_empty());
        Ok(Some(write::status_fields(node, json!({ "volumesAttached": all }))))
    }

    /// An unfenced pod without a fencing record adds nothing, because its node does not publish an exclusive volume to it.
    fn fenced_after(&self, on: &OnNode<'_>) -> Duration {
        let of = |pod: &&Arc<Object>| match fencing::tolerated(pod) {
            Ok(Some(tolerated)) => tolerated,
            Ok(None) if self.is_exclusive && fencing::record(pod).is_none() => Duration::ZERO,
            _ => UNFENCED_WAIT,
        };
        on.pods.iter().map(of).max().unwrap_or_default()
    }
}

impl OnNode<'_> {
    fn is_wanted(&self) -> bool {
        self.pods.iter().any(|pod| !pod.is_terminating())
    }

    fn tell(&self, warning: bool, reason: &'static str, message: &str) -> Vec<Command> {
        self.pods.iter().map(|pod| write::event(pod, warning, reason, message)).collect()
    }
}

/// The claim that is bound to a volume, from both sides.
fn claim_of<'s>(volume: &VolumeRef<'_>, snapshot: &'s Snapshot) -> Option<&'s ObjectKey> {
    let claim = snapshot.get(&volume.claim.as_ref()?.0).filter(|claim| volume.is_bound_to(claim))?;
    (ClaimFacts::of(claim).ok()?.volume()? == volume.object.key).then_some(&claim.key)
}

/// The key under which a volume is planned. No object has it.
fn volume_key(unique_name: &str) -> ObjectKey {
    ObjectKey::new(id::VOLUME_ATTACHMENTS, "", unique_name)
}

//! `ResourceQuota`: objects of a namespace take no more together than its quotas allow. What a write adds is added to the quota
//! in the transaction that makes it, and what it gives back, too.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::guard::{CommitGuard, PendingCommit};
use super::projection::ConfigProjection;
use super::request::Operation;
use shoal_kube::json::{at, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{CollectTree as _, ObjectKey, Quantity};
use shoal_plan::pod::compute::Quantities;
use shoal_plan::quota;
use shoal_store::{Expect, Op, OpAction, Reservation, level};

/// Most quotas of a namespace: each is written by every transaction that creates something there.
const MAX_QUOTAS: usize = 64;

/// The commit guard.
pub struct ResourceQuota {
    quotas: ConfigProjection<CompiledQuota>,
}

struct CompiledQuota {
    /// The quota without its managed fields.
    object: Value,
    /// The names of the resources that it limits.
    limited: BTreeSet<String>,
}

impl CompiledQuota {
    fn new(mut object: Value) -> Self {
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
        let limits = |part: &str| at(&object, part).as_object().into_iter().flat_map(Map::keys).cloned();
        let limited = limits("/spec/hard").chain(limits("/status/hard")).collect_tree();
        Self { object, limited }
    }
}

impl ResourceQuota {
    pub fn new() -> Self {
        Self { quotas: ConfigProjection::new(id::RESOURCE_QUOTAS, |quota| Some(CompiledQuota::new(quota))) }
    }
}

impl CommitGuard for ResourceQuota {
    fn matches(&self, commit: &PendingCommit<'_>) -> bool {
        !commit.namespace.is_empty() && commit.resource.storage() != id::EVENTS
    }

    fn check(&self, commit: &PendingCommit<'_>, object: &Value) -> Result<Vec<Op>, Status> {
        let quotas = self.quotas.get(commit.store, commit.namespace)?;
        if quotas.iter().next().is_none() {
            return Ok(Vec::new());
        }
        let limited = quotas.iter().flat_map(|(_, quota)| &quota.limited);
        let write = Write {
            key: commit.resource.key(commit.namespace, commit.name),
            before: commit.old,
            after: (commit.operation != Operation::Delete).then_some(object),
            is_new: commit.operation == Operation::Create,
            extended: super::extended_quota::charge(commit, object, limited)?,
        };
        let is_quota = write.key.is(id::RESOURCE_QUOTAS);
        if write.is_new && is_quota && quotas.iter().count() >= MAX_QUOTAS {
            return Err(commit.forbidden(&format!("a namespace may have at most {MAX_QUOTAS} ResourceQuotas")));
        }
        let mut ops = Vec::new();
        // A quota does not count itself: a transaction cannot write one key twice.
        for (name, quota) in quotas.iter().filter(|(name, _)| !is_quota || *name != commit.name) {
            let added = write.charge(quota).map_err(|reason| commit.forbidden(&reason))?;
            if !added.is_empty() && commit.store.level() >= level::RESERVE {
                let key = ObjectKey::new(id::RESOURCE_QUOTAS, commit.namespace, name);
                ops.push(Op { key, expect: Expect::Any, action: OpAction::Reserve(added) });
            }
        }
        Ok(ops)
    }
}

/// What a write does to an object.
struct Write<'a> {
    key: ObjectKey,
    before: Option<&'a Value>,
    after: Option<&'a Value>,
    is_new: bool,
    /// What a new ResourceClaim takes as extended resources.
    extended: Quantities,
}

impl Write<'_> {
    /// What a quota has to count more or less; an error where that would be too much.
    fn charge(&self, CompiledQuota { object: quota, limited }: &CompiledQuota) -> Result<Vec<Reservation>, String> {
        let name = text(quota, "/metadata/name");
        let covers = |object: &&Value| quota::ScopeFacts::of(&self.key.resource, object).is_counted_by(quota);
        let (before, after) = (self.before.filter(covers), self.after.filter(covers));
        if let Some(pod) = after.filter(|_| self.is_new && self.key.is(id::PODS))
            && let Some(unsaid) = quota::unsaid(&limited.iter().map(String::as_str).collect_tree(), pod)
        {
            return Err(format!("failed quota: {name}: {unsaid}"));
        }
        let usage = |object: Option<&Value>| object.map(|object| quota::usage(&self.key.resource, object));
        let mut added = usage(after).unwrap_or_default();
        if after.is_some() {
            added.extend(self.extended.clone());
        }
        for (name, amount) in usage(before).unwrap_or_default() {
            let more = added.entry(name).or_default();
            *more = *more - amount;
        }
        added.retain(|name, amount| *amount != Quantity::ZERO && limited.contains(name.as_str()));
        if let Err(reason) = check(quota, &added) {
            // A status can report more resources than the spec has by now. The node must be able to write it, and the
            // next recount adds the excess.
            let is_status = before.zip(after).is_some_and(|(before, after)| before.get("spec") == after.get("spec"));
            if !(is_status && self.key.is(id::PODS)) {
                return Err(reason);
            }
            added.retain(|_, amount| *amount < Quantity::ZERO);
        }
        Ok(added.into_iter().map(|(name, amount)| Reservation { name, amount: amount.to_string() }).collect())
    }
}

/// In the words of Kubernetes. The transaction checks it again.
fn check(quota: &Value, added: &Quantities) -> Result<(), String> {
    let (mut requested, mut used, mut limited) = (Vec::new(), Vec::new(), Vec::new());
    for (name, amount) in added.iter().filter(|(_, amount)| **amount > Quantity::ZERO) {
        let said = |part: &str| at(quota, part).get(name).and_then(Value::as_str);
        let Some((limit, family)) = said("/status/hard").and_then(Quantity::parse_with_family) else { continue };
        let known = said("/status/used").and_then(Quantity::parse).unwrap_or_default();
        if known + *amount > limit {
            for (list, amount) in [(&mut requested, *amount), (&mut used, known), (&mut limited, limit)] {
                list.push(format!("{name}={}", amount.format(family)));
            }
        }
    }
    if requested.is_empty() {
        return Ok(());
    }
    let (name, [requested, used, limited]) =
        (text(quota, "/metadata/name"), [requested, used, limited].map(|list| list.join(",")));
    Err(format!("exceeded quota: {name}, requested: {requested}, used: {used}, limited: {limited}"))
}

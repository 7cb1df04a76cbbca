//! `ResourceQuota`: objects of a namespace take no more together than its quotas allow. What a write adds is added to the quota
//! in the transaction that makes it, and what it gives back, too.

use std::collections::BTreeSet;

use async_trait::async_trait;
use serde_json::{Map, Value};

use super::{Admission, Attempt, Matcher, Operation, readable};
use shoal_kube::json::{at, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Quantity};
use shoal_plan::pod::compute::Quantities;
use shoal_plan::quota;
use shoal_store::{Expect, Op, OpAction, Reservation, level};

/// Most quotas of a namespace: each is written by every transaction that creates something there.
const MAX_QUOTAS: usize = 64;

/// See the module.
pub struct ResourceQuota;

#[async_trait]
impl Admission for ResourceQuota {
    fn name(&self) -> &'static str {
        "ResourceQuota"
    }

    fn matcher(&self) -> Matcher {
        Matcher::ALL
    }

    async fn validate(&self, attempt: &Attempt<'_>, object: &Value) -> Result<Vec<Op>, Status> {
        if attempt.namespace.is_empty() {
            return Ok(Vec::new());
        }
        let quotas = readable(attempt.store, id::RESOURCE_QUOTAS, Some(attempt.namespace))?;
        let write = Write::new(attempt, object);
        if write.is_new && write.key.is(id::RESOURCE_QUOTAS) && quotas.len() >= MAX_QUOTAS {
            return Err(write.forbidden(attempt, &format!("a namespace may have at most {MAX_QUOTAS} ResourceQuotas")));
        }
        let mut ops = Vec::new();
        // A quota does not count itself: it cannot be written twice at once.
        for (key, quota) in quotas.into_iter().filter(|(key, _)| *key != write.key) {
            let added = write.charge(&quota).map_err(|why| write.forbidden(attempt, &why))?;
            if !added.is_empty() && attempt.store.level() >= level::RESERVE {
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
}

impl<'a> Write<'a> {
    fn new(attempt: &Attempt<'a>, object: &'a Value) -> Self {
        let key = attempt.resource.key(attempt.namespace, text(object, "/metadata/name"));
        let is_new = attempt.operation == Operation::Create;
        match attempt.operation {
            Operation::Delete => Self { key, before: Some(object), after: None, is_new },
            Operation::Create | Operation::Update => Self { key, before: attempt.old, after: Some(object), is_new },
        }
    }

    fn forbidden(&self, attempt: &Attempt<'_>, why: &str) -> Status {
        Status::forbidden(attempt.resource.id.group, attempt.resource.id.plural, &self.key.name, why)
    }

    /// What a quota has to count more or less; an error where that would be too much.
    fn charge(&self, quota: &Value) -> Result<Vec<Reservation>, String> {
        let limits = |part: &str| at(quota, part).as_object().into_iter().flat_map(Map::keys).map(String::as_str);
        let limited: BTreeSet<&str> = limits("/spec/hard").chain(limits("/status/hard")).collect();
        let name = text(quota, "/metadata/name");
        let covers = |object: &&Value| quota::ScopeFacts::of(&self.key.resource, object).is_counted_by(quota);
        let (before, after) = (self.before.filter(covers), self.after.filter(covers));
        if let Some(pod) = after.filter(|_| self.is_new && self.key.is(id::PODS))
            && let Some(unsaid) = quota::unsaid(&limited, pod)
        {
            return Err(format!("failed quota: {name}: {unsaid}"));
        }
        let usage = |object: Option<&Value>| object.map(|object| quota::usage(&self.key.resource, object));
        let mut added = usage(after).unwrap_or_default();
        for (name, amount) in usage(before).unwrap_or_default() {
            let more = added.entry(name).or_default();
            *more = *more - amount;
        }
        added.retain(|name, amount| *amount != Quantity::ZERO && limited.contains(name.as_str()));
        check(quota, &added)?;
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

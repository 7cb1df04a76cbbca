//! The invariants of devices, checked after every change of the store. They share no code with the scheduler.

use std::collections::BTreeMap;

use serde_json::Value;

use super::objects::{BANDWIDTH, CARD_MEMORY, EXTENDED_RESOURCE, NODES, PARTITIONS};
use crate::trace::Trace;
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_model::{Revision, Scope};
use shoal_store::{ChangeKind, Error, Store};

const EXCLUSIVE: &str = "INV-D1 no-device-is-allocated-twice";
const RELEASED: &str = "INV-D2 no-device-leaks";
const RESERVED: &str = "INV-D3 scheduled-pods-hold-their-devices";
const SCHEDULED: &str = "INV-D4 free-devices-are-allocated";

#[derive(Default)]
pub(super) struct DeviceAudit {
    reached: Revision,
    /// Both by name.
    pods: BTreeMap<String, Value>,
    claims: BTreeMap<String, Value>,
    /// The number of allocations by driver.
    allocations: BTreeMap<String, usize>,
}

impl DeviceAudit {
    /// Watches the store from the revision of the last process, until the store stops or an invariant breaks.
    pub(super) async fn follow(&mut self, store: &Store, trace: &Trace) -> Result<(), String> {
        let lost = |error: Error| format!("the audit failed to resume its watch: {error}");
        let mut watch = store.watch(Scope::ALL, self.reached).map_err(lost)?;
        loop {
            let batch = match watch.next().await {
                Ok(batch) => batch,
                Err(error @ Error::Compacted { .. }) => return Err(lost(error)),
                Err(_) => return Ok(()),
            };
            for change in batch.changes.iter().filter(|change| !change.record.key.is(id::EVENTS)) {
                let key = &change.record.key;
                trace.note(format!("{:?} {key} at {}", change.kind, change.revision()));
                let objects = match key {
                    key if key.is(id::PODS) => &mut self.pods,
                    key if key.is(id::RESOURCE_CLAIMS) => &mut self.claims,
                    _ => continue,
                };
                let before = objects.remove(&*key.name).unwrap_or_default();
                if change.kind != ChangeKind::Deleted {
                    let object: Value = serde_json::from_slice(&change.record.value).unwrap_or_default();
                    if let ([], [first, ..]) = (results(&before), results(&object)) {
                        *self.allocations.entry(text(first, "/driver").to_owned()).or_default() += 1;
                    }
                    objects.insert(key.name.to_string(), object);
                }
                self.check_devices()?;
                self.check_pods()?;
            }
            self.reached = batch.revision;
        }
    }

    /// Checks the state after the last scheduled pod has terminated. Returns a summary of the run.
    pub(super) fn check_drained(&self) -> Result<String, String> {
        for (name, claim) in &self.claims {
            let is_held = !at(claim, "/status/allocation").is_null() || !list(claim, "/metadata/finalizers").is_empty();
            let owner = self.pods.get(text(claim, "/metadata/ownerReferences/0/name"));
            let is_obsolete = !list(claim, "/metadata/ownerReferences").is_empty() && owner.is_none_or(has_ended);
            if is_held || is_obsolete {
                return Err(format!("{RELEASED}: no pod runs, and claim {name} remains with {}", at(claim, "/status")));
            }
        }
        if let Some((name, pod)) = self.pods.iter().find(|(_, pod)| !has_ended(pod)) {
            return Err(format!("{SCHEDULED}: all devices are free, and {name} waits with {}", at(pod, "/status")));
        }
        if self.allocations.is_empty() {
            return Err(format!("{SCHEDULED}: no claim was ever allocated"));
        }
        let counts: Vec<_> = self.allocations.iter().map(|(driver, count)| format!("{driver}={count}")).collect();
        Ok(format!("allocated {}", counts.join(" ")))
    }

    fn check_devices(&self) -> Result<(), String> {
        let mut holders = BTreeMap::new();
        let mut bandwidth = 0;
        let mut memory = 0;
        for (name, claim) in &self.claims {
            for result in results(claim) {
                let device = text(result, "/device");
                let pool = text(result, "/pool");
                memory += PARTITIONS.iter().find(|(name, _)| *name == device).map_or(0, |(_, amount)| *amount);
                if pool == "nic" {
                    bandwidth += text(result, "/consumedCapacity/bandwidth").parse().unwrap_or(BANDWIDTH + 1);
                } else if let Some(other) = holders.insert((pool, device), name) {
                    return Err(format!("{EXCLUSIVE}: claims {other} and {name} have {pool}/{device}"));
                }
            }
        }
        if bandwidth > BANDWIDTH || memory > CARD_MEMORY {
            return Err(format!("{EXCLUSIVE}: claims have a bandwidth of {bandwidth} and a card memory of {memory}"));
        }
        Ok(())
    }

    fn check_pods(&self) -> Result<(), String> {
        for (name, pod) in self.pods.iter().filter(|(_, pod)| !has_ended(pod)) {
            let Some(node) = at(pod, "/spec/nodeName").as_str() else { continue };
            for claim_name in claim_names(pod) {
                let claim = self.claims.get(claim_name).unwrap_or(&Value::Null);
                let consumers = list(claim, "/status/reservedFor");
                let is_reserved = consumers.iter().any(|one| at(one, "/uid") == at(pod, "/metadata/uid"));
                let mut pools = results(claim).iter().map(|result| text(result, "/pool"));
                let is_elsewhere = pools.any(|pool| pool != node && NODES.contains(&pool));
                if !is_reserved || is_elsewhere || results(claim).is_empty() {
                    let status = at(claim, "/status");
                    return Err(format!("{RESERVED}: {name} is on {node}, and its claim {claim_name:?} has {status}"));
                }
            }
        }
        Ok(())
    }
}

/// A claim that should have been generated and was not has an empty name.
fn claim_names(pod: &Value) -> Vec<&str> {
    let statuses = list(pod, "/status/resourceClaimStatuses");
    let listed = list(pod, "/spec/resourceClaims").iter().map(|entry| {
        let generated = statuses.iter().find(|status| at(status, "/name") == at(entry, "/name"));
        text(generated.unwrap_or(entry), "/resourceClaimName")
    });
    let limit = at(pod, "/spec/containers/0/resources/limits").get(EXTENDED_RESOURCE);
    listed.chain(limit.map(|_| text(pod, "/status/extendedResourceClaimStatus/resourceClaimName"))).collect()
}

fn results(claim: &Value) -> &[Value] {
    list(claim, "/status/allocation/devices/results")
}

fn has_ended(pod: &Value) -> bool {
    matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
}

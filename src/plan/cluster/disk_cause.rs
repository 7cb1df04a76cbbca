//! Finds what fills a node's disk: a local volume, or the pods' own files.
//!
//! Requested sizes are often guesses, so they are not enforced. Growth between two measurements counts first.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_model::quantity::Family;
use shoal_model::{Quantity, Timestamp};
use shoal_node::machine::DiskSpace;

/// Less growth between two measurements, such as that of an ordinary log, counts as none.
const MIN_GROWTH_BYTES: u64 = 1 << 20;
/// A volume's pods are stopped only if it would fill the disk in this time. They cannot run on another node.
const FILL_HORIZON: Duration = Duration::from_hours(1);
/// An older measurement belongs to an earlier period of pressure.
const MAX_MEASUREMENT_AGE: Duration = Duration::from_mins(10);

/// A user of the disk.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskUser {
    /// The logs, writable layers and `emptyDir` volumes of the pod with this UID.
    Pod(String),
    /// The local volume of the claim `NAMESPACE/NAME`.
    Claim(String),
}

/// One user's measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskShare {
    pub used_bytes: u64,
    pub requested_bytes: u64,
}

/// What to do about a disk that is low on space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskVerdict {
    /// Nothing. The next measurement decides, or no eviction could end the pressure.
    Wait,
    /// Evict a pod by the kubelet's order.
    EvictPod,
    /// Evict no other pod than those of this claim, and those only if `must_stop`.
    Volume { claim: String, message: String, must_stop: bool },
}

/// The last measurement.
#[derive(Debug, Clone, Default)]
pub struct DiskHistory {
    time: Option<Timestamp>,
    shares: BTreeMap<DiskUser, DiskShare>,
}

impl DiskHistory {
    /// Compares `shares` with the last measurement, and replaces it. `min_free_percent` is the eviction threshold.
    pub fn decide(
        &mut self,
        shares: BTreeMap<DiskUser, DiskShare>,
        disk: DiskSpace,
        min_free_percent: u64,
        now: Timestamp,
    ) -> DiskVerdict {
        let elapsed = self.time.replace(now).map(|time| now.since(time)).filter(|age| *age <= MAX_MEASUREMENT_AGE);
        let earlier = std::mem::replace(&mut self.shares, shares);
        if elapsed.is_none() && self.shares.keys().any(|user| matches!(user, DiskUser::Claim(_))) {
            return DiskVerdict::Wait;
        }
        let growth = |user: &DiskUser, share: &DiskShare| {
            let before = earlier.get(user).filter(|_| elapsed.is_some());
            let grown = before.map_or(0, |before| share.used_bytes.saturating_sub(before.used_bytes));
            if grown < MIN_GROWTH_BYTES { 0 } else { grown }
        };
        let excess = |share: &DiskShare| share.used_bytes.saturating_sub(share.requested_bytes);
        let ranked = self.shares.iter().map(|(user, share)| ((growth(user, share), excess(share)), user, share));
        let Some(((grown, over), user, share)) = ranked.max_by_key(|(rank, ..)| *rank) else {
            return DiskVerdict::Wait;
        };
        let fills_disk = grown > 0
            && u128::from(grown) * FILL_HORIZON.as_millis()
                >= u128::from(disk.free_bytes) * elapsed.unwrap_or_default().as_millis();
        match user {
            DiskUser::Claim(claim) if grown > 0 || over > 0 => {
                DiskVerdict::Volume { claim: claim.clone(), message: describe(claim, share), must_stop: fills_disk }
            }
            _ if fills_disk || self.pod_bytes() >= missing_bytes(disk, min_free_percent) => DiskVerdict::EvictPod,
            _ => DiskVerdict::Wait,
        }
    }

    fn pod_bytes(&self) -> u64 {
        let pods = self.shares.iter().filter(|(user, _)| matches!(user, DiskUser::Pod(_)));
        pods.fold(0, |sum, (_, share)| sum.saturating_add(share.used_bytes))
    }
}

fn missing_bytes(disk: DiskSpace, min_free_percent: u64) -> u64 {
    (disk.bytes / 100).saturating_mul(min_free_percent).saturating_sub(disk.free_bytes)
}

fn describe(claim: &str, share: &DiskShare) -> String {
    let print = |bytes: u64| Quantity::from_units(i64::try_from(bytes).unwrap_or(i64::MAX)).format(Family::Binary);
    let (used, requested) = (print(share.used_bytes >> 20 << 20), print(share.requested_bytes));
    format!("the volume of PersistentVolumeClaim {claim} uses {used}, and its request is {requested}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_full_disk_stops_only_its_cause() {
        let volume = |used: &str, must_stop| DiskVerdict::Volume {
            claim: "shop/logs".into(),
            message: format!("the volume of PersistentVolumeClaim shop/logs uses {used}, and its request is 100Mi"),
            must_stop,
        };
        // The MiB of the volume and of another pod's files, in two measurements. 1,000 MiB must be free.
        for (case, claim, pod, free, verdict) in [
            ("a volume grows fast", [9000, 9050], [500, 500], 990, volume("9050Mi", true)),
            ("a volume grows slowly", [9000, 9002], [500, 500], 990, volume("9002Mi", false)),
            ("a volume has grown", [9000, 9000], [500, 500], 990, volume("9000Mi", false)),
            ("a pod grows beside a large volume", [9000, 9002], [400, 500], 100, DiskVerdict::EvictPod),
            ("a pod has grown", [50, 50], [500, 500], 990, DiskVerdict::EvictPod),
            ("other files have grown", [50, 50], [500, 500], 100, DiskVerdict::Wait),
        ] {
            let disk = DiskSpace { bytes: 20_000 * MIB, free_bytes: free * MIB, ..DiskSpace::default() };
            let mut history = DiskHistory::default();
            let verdicts = [0, 1].map(|round| {
                let share =
                    |used: u64, requested: u64| DiskShare { used_bytes: used * MIB, requested_bytes: requested * MIB };
                let shares = [
                    (DiskUser::Claim("shop/logs".into()), share(claim[round], 100)),
                    (DiskUser::Pod("db".into()), share(pod[round], 0)),
                ];
                history.decide(shares.into(), disk, 5, Timestamp(0) + Duration::from_secs(30 * round as u64))
            });
            assert_eq!(verdicts, [DiskVerdict::Wait, verdict], "{case}");
        }
    }
}

//! Rotation of the cluster CA. First every node trusts both CAs while the old one signs; the overlap prolongs this
//! phase. Then the new CA signs, and the old one is dropped once no node has a certificate from it.
//!
//! The bundle is the state: what it holds, in which order (the one that signs comes first) and how old each is tells
//! the phase, so that whoever decides next, after whatever crash, goes on where the last one stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{NodeId, Timestamp};

/// Most authorities that are trusted at a time: the one that signs, its successor or predecessor, and one to spare.
pub const MAX_AUTHORITIES: usize = 3;
/// An authority with less than this left is replaced without being asked.
pub const REPLACE_BEFORE: Duration = Duration::from_hours(24 * 365);
/// How long a new authority waits for nodes that do not say that they trust it, beyond the life of their certificates.
pub const SETTLE: Duration = Duration::from_mins(10);
/// The overlap of a rotation that starts because the CA is about to expire.
pub const AUTOMATIC_OVERLAP: Duration = Duration::from_hours(24 * 30);
/// The longest overlap that can be requested.
pub const MAX_OVERLAP: Duration = Duration::from_hours(24 * 90);
/// How long an overlap is extended for nodes that are down. They could not reconnect after the rotation.
pub const ABSENCE_GRACE: Duration = Duration::from_hours(24 * 7);

/// SHA-256 of a public key (its `SubjectPublicKeyInfo` in DER): names an authority, whatever certificate it shows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Fingerprint(pub [u8; 32]);

/// The text is not 64 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a fingerprint must have 64 hexadecimal digits")]
pub struct NotAFingerprint;

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Fingerprint {
    type Err = NotAFingerprint;

    fn from_str(text: &str) -> Result<Self, NotAFingerprint> {
        if text.len() != 64 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(NotAFingerprint);
        }
        let mut bytes = [0; 32];
        for (index, byte) in bytes.iter_mut().enumerate() {
            let digits = text.get(2 * index..2 * index + 2).ok_or(NotAFingerprint)?;
            *byte = u8::from_str_radix(digits, 16).map_err(|_| NotAFingerprint)?;
        }
        Ok(Self(bytes))
    }
}

/// An authority that is trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrustedAuthority {
    /// Its key.
    pub key: Fingerprint,
    /// When it was made; it is published right after.
    pub made: Timestamp,
    /// When its certificate ends.
    pub ends: Timestamp,
}

/// The certificate that a node has, and what it believes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holding {
    /// Who signed it.
    pub issuer: Fingerprint,
    /// When it ends.
    pub ends: Timestamp,
    /// The authorities that the node says it trusts; empty where it has not said.
    pub trusts: BTreeSet<Fingerprint>,
}

/// What is decided from.
#[derive(Debug, Clone, Copy)]
pub struct RotationInput<'a> {
    /// Trusted authorities as published, the one that signs first.
    pub bundle: &'a [TrustedAuthority],
    /// Every node that has a certificate.
    pub nodes: &'a BTreeMap<NodeId, Holding>,
    /// The successor whose key is at hand, where there is one.
    pub successor: Option<Fingerprint>,
    /// Whether somebody asks for a new authority now.
    pub asked: bool,
    /// Longest life of a node's certificate.
    pub lifetime: Duration,
    /// How long after the successor's creation the old CA keeps signing.
    pub overlap: Duration,
    /// Registered nodes that are not alive.
    pub down: &'a BTreeSet<NodeId>,
}

impl RotationInput<'_> {
    /// The scheduled end of the overlap. `None` unless a successor is being introduced.
    pub fn overlap_ends(&self) -> Option<Timestamp> {
        let RotationPhase::TrustBoth { new } = phase(self.bundle) else { return None };
        self.bundle.iter().find(|known| known.key == new).map(|known| known.made + self.overlap)
    }

    /// The nodes that hold up the current phase.
    pub fn awaited_nodes(&self, now: Timestamp) -> Vec<&NodeId> {
        let is_patient = !self.overlap.is_zero() && self.overlap_ends().is_some_and(|end| now < end + ABSENCE_GRACE);
        let phase = phase(self.bundle);
        let is_awaited = |name: &NodeId, node: &Holding| match phase {
            RotationPhase::Steady => false,
            RotationPhase::TrustBoth { new } if is_patient => !node.trusts.contains(&new) || self.down.contains(name),
            RotationPhase::TrustBoth { new } => node.ends > now && !node.trusts.contains(&new),
            RotationPhase::SignNew { old } => node.ends > now && node.issuer == old,
        };
        self.nodes.iter().filter(|(name, node)| is_awaited(name, node)).map(|(name, _)| name).collect()
    }
}

/// The overlap after a second request for a rotation that has run for `elapsed`. A request never extends it.
pub fn shortened_overlap(current: Duration, elapsed: Duration, requested: Duration) -> Duration {
    if requested.is_zero() { Duration::ZERO } else { current.min(elapsed + requested) }
}

/// Where a replacement stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationPhase {
    /// One authority.
    Steady,
    /// Both are trusted, the old one signs.
    TrustBoth {
        /// The one to come.
        new: Fingerprint,
    },
    /// Both are trusted, the new one signs.
    SignNew {
        /// The one to go.
        old: Fingerprint,
    },
}

/// The next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationStep {
    /// Nothing; look again when something changes, or then.
    Wait {
        /// When time alone changes the answer.
        until: Option<Timestamp>,
    },
    /// Make a successor (`ca-next`).
    Generate,
    /// Put the successor at the end of the bundle.
    Publish(Fingerprint),
    /// Switch to it: it comes first in the bundle and signs from now on.
    Sign(Fingerprint),
    /// Take it out of the bundle.
    Forget(Fingerprint),
}

/// Limits the wait for nodes that report a certificate of the old CA, because a node can report any expiry.
///
/// The time of the switch is not stored, so the limit counts from when this process first saw the new CA sign.
#[derive(Debug, Default)]
pub struct RetirementTimer(Option<(Fingerprint, Timestamp)>);

impl RetirementTimer {
    /// Like [`next`], but drops the old CA once every node certificate that it signed must have expired.
    pub fn next_step(&mut self, input: &RotationInput<'_>, now: Timestamp) -> RotationStep {
        let RotationPhase::SignNew { old } = phase(input.bundle) else { return next(input, now) };
        let running = self.0.filter(|(key, _)| *key == old);
        let deadline = running.map_or(now + input.lifetime + SETTLE, |(_, deadline)| deadline);
        self.0 = Some((old, deadline));
        match retire(input, old, now) {
            RotationStep::Wait { until } if now < deadline => RotationStep::Wait { until: until.min(Some(deadline)) },
            _ => RotationStep::Forget(old),
        }
    }
}

/// Where the replacement stands, by the bundle alone.
pub fn phase(bundle: &[TrustedAuthority]) -> RotationPhase {
    let Some((signing, others)) = bundle.split_first() else { return RotationPhase::Steady };
    if let Some(old) = others.iter().find(|other| other.made < signing.made) {
        return RotationPhase::SignNew { old: old.key };
    }
    others.first().map_or(RotationPhase::Steady, |new| RotationPhase::TrustBoth { new: new.key })
}

/// The next step of a replacement, or whether to begin one.
pub fn next(picture: &RotationInput<'_>, now: Timestamp) -> RotationStep {
    match phase(picture.bundle) {
        RotationPhase::Steady => begin(picture, now),
        RotationPhase::TrustBoth { new } => introduce(picture, new, now),
        RotationPhase::SignNew { old } => retire(picture, old, now),
    }
}

fn begin(picture: &RotationInput<'_>, now: Timestamp) -> RotationStep {
    let Some(signing) = picture.bundle.first() else { return RotationStep::Wait { until: None } };
    if let Some(successor) = picture.successor {
        return RotationStep::Publish(successor);
    }
    if picture.asked || signing.ends.since(now) < REPLACE_BEFORE {
        return RotationStep::Generate;
    }
    let left = signing.ends.since(now).saturating_sub(REPLACE_BEFORE);
    RotationStep::Wait { until: Some(now + left + Duration::from_micros(1)) }
}

/// The new one may sign once everybody trusts it. Who has not said so for longer than a certificate lives has none.
fn introduce(picture: &RotationInput<'_>, new: Fingerprint, now: Timestamp) -> RotationStep {
    if picture.successor != Some(new) {
        return RotationStep::Forget(new); // its key is lost, and no node depends on it yet
    }
    let made = picture.bundle.iter().find(|known| known.key == new).map_or(now, |known| known.made);
    let mut settled = made + picture.lifetime + SETTLE;
    if !picture.overlap.is_zero() {
        let overlap_ends = made + picture.overlap;
        if now < overlap_ends {
            return RotationStep::Wait { until: Some(overlap_ends) };
        }
        settled = settled.max(overlap_ends + ABSENCE_GRACE);
    }
    let is_due = now >= settled || picture.awaited_nodes(now).is_empty();
    if is_due { RotationStep::Sign(new) } else { RotationStep::Wait { until: Some(settled) } }
}

fn retire(picture: &RotationInput<'_>, old: Fingerprint, now: Timestamp) -> RotationStep {
    let ends = picture.bundle.iter().find(|known| known.key == old).map_or(now, |known| known.ends);
    let last = picture.nodes.values().filter(|node| node.issuer == old && node.ends > now).map(|node| node.ends).max();
    match last {
        Some(last) if ends > now => RotationStep::Wait { until: Some(last.min(ends)) },
        _ => RotationStep::Forget(old),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_790_000_000_000_000);
    const OLD: Fingerprint = Fingerprint([1; 32]);
    const NEW: Fingerprint = Fingerprint([2; 32]);
    const DAY: Duration = Duration::from_hours(24);
    const BEFORE: Timestamp = Timestamp(NOW.0 - 1);

    fn authority(key: Fingerprint, made: Timestamp) -> TrustedAuthority {
        TrustedAuthority { key, made, ends: made + DAY * 3650 }
    }

    fn node(name: &str, issuer: Fingerprint, trusts: &[Fingerprint], ends: Timestamp) -> (NodeId, Holding) {
        (NodeId(name.into()), Holding { issuer, ends, trusts: trusts.iter().copied().collect() })
    }

    fn decide(
        bundle: &[TrustedAuthority],
        nodes: &[(NodeId, Holding)],
        successor: Option<Fingerprint>,
        asked: bool,
    ) -> RotationStep {
        let nodes = nodes.iter().cloned().collect();
        let (overlap, down) = (Duration::ZERO, &BTreeSet::new());
        next(&RotationInput { bundle, nodes: &nodes, successor, asked, lifetime: DAY, overlap, down }, NOW)
    }

    /// The step at `now` of a rotation that began at [`NOW`].
    fn decide_overlap(overlap: Duration, nodes: &[(NodeId, Holding)], down: &[&str], now: Timestamp) -> RotationStep {
        let input = RotationInput {
            bundle: &[authority(OLD, BEFORE), authority(NEW, NOW)],
            nodes: &nodes.iter().cloned().collect(),
            successor: Some(NEW),
            asked: false,
            lifetime: DAY,
            overlap,
            down: &down.iter().map(|name| NodeId((*name).into())).collect(),
        };
        next(&input, now)
    }

    #[test]
    fn overlap_keeps_the_old_ca_signing_until_it_ends() {
        let nodes = [node("a", OLD, &[OLD, NEW], NOW + DAY * 9)];
        let wait = RotationStep::Wait { until: Some(NOW + DAY * 3) };
        assert_eq!(decide_overlap(DAY * 3, &nodes, &[], NOW), wait);
        assert_eq!(decide_overlap(DAY * 3, &nodes, &[], NOW + DAY * 2), wait, "longer than a node certificate lives");
        assert_eq!(decide_overlap(DAY * 3, &nodes, &[], NOW + DAY * 3), RotationStep::Sign(NEW));
    }

    #[test]
    fn overlap_is_extended_for_absent_nodes_up_to_a_limit() {
        let limit = NOW + DAY + ABSENCE_GRACE;
        let expired = [node("a", OLD, &[OLD], NOW)];
        let informed = [node("a", OLD, &[OLD, NEW], NOW + DAY)];
        for (nodes, down) in [(&expired, &[][..]), (&informed, &["a"])] {
            assert_eq!(decide_overlap(DAY, nodes, down, NOW + DAY * 2), RotationStep::Wait { until: Some(limit) });
            assert_eq!(decide_overlap(DAY, nodes, down, limit), RotationStep::Sign(NEW));
            assert_eq!(decide_overlap(Duration::ZERO, nodes, down, NOW), RotationStep::Sign(NEW), "finished early");
        }
    }

    #[test]
    fn overlap_is_never_extended_by_a_second_request() {
        assert_eq!(shortened_overlap(DAY * 3, DAY, DAY), DAY * 2);
        assert_eq!(shortened_overlap(DAY * 3, DAY, DAY * 5), DAY * 3);
        assert_eq!(shortened_overlap(DAY * 3, DAY, Duration::ZERO), Duration::ZERO);
        assert_eq!(shortened_overlap(Duration::ZERO, DAY, DAY), Duration::ZERO);
    }

    #[test]
    fn a_fingerprint_reads_back_and_anything_else_does_not() {
        assert_eq!(NEW.to_string().parse(), Ok(NEW));
        for text in ["", "02", &"zz".repeat(32), &"0".repeat(65), &"é".repeat(32)] {
            assert_eq!(text.parse::<Fingerprint>(), Err(NotAFingerprint), "{text}");
        }
    }

    #[test]
    fn nothing_is_replaced_without_need() {
        let young = [authority(OLD, NOW)];
        assert_eq!(decide(&[], &[], None, true), RotationStep::Wait { until: None });
        assert!(
            matches!(decide(&young, &[], None, false), RotationStep::Wait { until: Some(at) } if at > NOW + DAY * 3000)
        );
        assert_eq!(decide(&young, &[], None, true), RotationStep::Generate);
        let aged = [TrustedAuthority { ends: NOW + DAY * 300, ..authority(OLD, NOW) }];
        assert_eq!(decide(&aged, &[], None, false), RotationStep::Generate);
        assert_eq!(decide(&aged, &[], Some(NEW), false), RotationStep::Publish(NEW));
    }

    #[test]
    fn the_new_one_signs_only_once_every_node_with_a_certificate_trusts_it() {
        let bundle = [authority(OLD, BEFORE), authority(NEW, NOW)];
        let knows = node("a", OLD, &[OLD, NEW], NOW + DAY);
        let unaware = node("b", OLD, &[OLD], NOW + DAY);
        let gone = node("c", OLD, &[], NOW);
        let wait = RotationStep::Wait { until: Some(NOW + DAY + SETTLE) };
        assert_eq!(decide(&bundle, &[knows.clone(), unaware], Some(NEW), false), wait);
        assert_eq!(decide(&bundle, &[knows, gone], Some(NEW), false), RotationStep::Sign(NEW));
        let silent = node("d", OLD, &[], NOW + DAY);
        let settled = [authority(OLD, Timestamp(0)), authority(NEW, Timestamp(NOW.0 - 86_400_000_000 - 600_000_000))];
        assert_eq!(
            decide(&settled, &[silent], Some(NEW), false),
            RotationStep::Sign(NEW),
            "nobody can hold it up for ever"
        );
    }

    #[test]
    fn a_successor_whose_key_is_lost_is_taken_back() {
        let bundle = [authority(OLD, BEFORE), authority(NEW, NOW)];
        assert_eq!(decide(&bundle, &[], None, true), RotationStep::Forget(NEW));
    }

    #[test]
    fn the_old_one_is_forgotten_when_its_last_certificate_is_renewed_or_over() {
        let bundle = [authority(NEW, NOW), authority(OLD, BEFORE)];
        assert_eq!(phase(&bundle), RotationPhase::SignNew { old: OLD });
        let renewed = node("a", NEW, &[], NOW + DAY);
        let late = node("b", OLD, &[], NOW + Duration::from_hours(2));
        let over = node("c", OLD, &[], NOW);
        let wait = RotationStep::Wait { until: Some(NOW + Duration::from_hours(2)) };
        assert_eq!(decide(&bundle, &[renewed.clone(), late], None, false), wait);
        assert_eq!(decide(&bundle, &[renewed, over], None, false), RotationStep::Forget(OLD));
        assert_eq!(decide(&bundle[..1], &[], None, false), decide(&[authority(NEW, NOW)], &[], None, false));
    }

    #[test]
    fn retirement_waits_one_certificate_lifetime_whatever_a_node_reports() {
        let mut timer = RetirementTimer::default();
        // Each switch comes long after the new CA was generated.
        for (old, start) in [(OLD, NOW + DAY * 100), (Fingerprint([3; 32]), NOW + DAY * 200)] {
            let input = RotationInput {
                bundle: &[authority(NEW, NOW), authority(old, BEFORE)],
                nodes: &BTreeMap::from([node("a", old, &[], NOW + DAY * 3000)]),
                successor: None,
                asked: false,
                lifetime: DAY,
                overlap: Duration::ZERO,
                down: &BTreeSet::new(),
            };
            let deadline = start + DAY + SETTLE;
            let wait = RotationStep::Wait { until: Some(deadline) };
            let steps = [start, start + DAY, deadline].map(|now| timer.next_step(&input, now));
            assert_eq!(steps, [wait, wait, RotationStep::Forget(old)]);
        }
    }
}

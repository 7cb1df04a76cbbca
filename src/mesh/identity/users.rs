//! User certificates: the records of issued ones, and revocations by user name.
//!
//! A revocation is a time. Every certificate of that name issued before it is rejected, whether or not it has a record.
//! Both are stored as ConfigMap data. User names are arbitrary text, so the keys are hashes.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Certificate, DAY, Fingerprint, inspect};
use shoal_model::{CollectTree as _, SharedSort as _, Timestamp};

/// Maximum number of revoked names. They fit one ConfigMap.
pub const MAX_REVOKED_USERS: usize = 2_048;
/// The number of ConfigMaps that hold records.
pub const RECORD_SHARDS: u8 = 16;
/// Maximum size of the records in one shard. The records that expire first are dropped to stay below it.
const MAX_SHARD_BYTES: usize = 256 << 10;
/// How long a revocation is kept: longer than any user certificate is valid.
const RETENTION: Duration = DAY.saturating_mul(366);
/// Maximum length in bytes of the name that is stored with a revocation for display.
const MAX_SHOWN_NAME: usize = 253;

type Data = BTreeMap<String, String>;

/// Why revocations cannot be read or extended. The known ones stay in force.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UserRevocationError {
    /// There are [`MAX_REVOKED_USERS`] already.
    #[error("{MAX_REVOKED_USERS} users are revoked already; remove the user's RBAC bindings, or rotate the CA")]
    Full,
    /// An entry is not a time followed by a name.
    #[error("failed to decode the user revocation {0:?}")]
    Malformed(String),
}

/// The revoked user names, each with the time of its latest revocation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserRevocations(BTreeMap<String, (Timestamp, String)>);

impl UserRevocations {
    /// Rejects the certificates of `user` that were issued before `before`. Never weakens an earlier revocation.
    pub fn revoke(&mut self, user: &str, before: Timestamp) -> Result<(), UserRevocationError> {
        let known = self.cutoff(user);
        if known.is_none() && self.0.len() >= MAX_REVOKED_USERS {
            return Err(UserRevocationError::Full);
        }
        let shown = user.char_indices().take_while(|(at, one)| at + one.len_utf8() <= MAX_SHOWN_NAME);
        let shown = shown.map(|(_, one)| one).collect();
        self.0.insert(key_of(user), (known.map_or(before, |known| known.max(before)), shown));
        Ok(())
    }

    /// The time before which certificates of `user` are rejected.
    pub fn cutoff(&self, user: &str) -> Option<Timestamp> {
        if self.0.is_empty() { None } else { self.0.get(&key_of(user)).map(|(before, _)| *before) }
    }

    /// Whether a certificate of `user` with this issue time is revoked.
    pub fn rejects(&self, user: &str, issued: Timestamp) -> bool {
        self.cutoff(user).is_some_and(|before| issued < before)
    }

    /// The issue time for a new certificate of `user`: not before the revocation, which a faster clock may have dated.
    pub fn issue_time(&self, user: &str, now: Timestamp) -> Timestamp {
        self.cutoff(user).map_or(now, |before| before.max(now))
    }

    /// The revoked names with their times.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Timestamp)> {
        self.0.values().map(|(before, name)| (name.as_str(), *before))
    }

    /// Drops the revocations whose certificates have all expired.
    pub fn prune(&mut self, now: Timestamp) {
        self.0.retain(|_, (before, _)| *before + RETENTION > now);
    }

    /// Encodes them as ConfigMap data.
    pub fn to_data(&self) -> Data {
        self.0
            .iter()
            .map(|(key, (before, name))| (key.clone(), format!("{} {name}", before.rfc3339_micro())))
            .collect_tree()
    }

    /// Decodes ConfigMap data.
    pub fn from_data(data: &Data) -> Result<Self, UserRevocationError> {
        let read = |(key, text): (&String, &String)| {
            let entry = text.split_once(' ').and_then(|(time, name)| Some((Timestamp::parse(time)?, name.to_owned())));
            Ok((key.clone(), entry.ok_or_else(|| UserRevocationError::Malformed(key.clone()))?))
        };
        data.iter().map(read).collect::<Result<_, _>>().map(Self)
    }
}

/// The certificates of one user that share their groups, their CA and their revocation state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRecord {
    /// The user name.
    pub name: String,
    /// The groups.
    pub groups: Vec<String>,
    /// When the latest one was issued.
    pub issued: Timestamp,
    /// When the last one expires.
    pub expires: Timestamp,
    /// The fingerprint of the CA, in hexadecimal.
    pub issuer: String,
}

impl UserRecord {
    /// The record of one certificate.
    pub fn of(certificate: &Certificate, issuer: Fingerprint) -> Self {
        Self {
            name: certificate.user().to_owned(),
            groups: certificate.groups(),
            issued: certificate.issued,
            expires: certificate.not_after,
            issuer: issuer.to_string(),
        }
    }

    /// The shard that holds the records of `user`.
    pub fn shard_of(user: &str) -> u8 {
        let [first, ..] = inspect::fingerprint(user.as_bytes()).0;
        first % RECORD_SHARDS
    }

    /// The unexpired records of a shard. Records only inform, so an entry that cannot be decoded is skipped.
    pub fn read_all(shard: &Data, now: Timestamp) -> impl Iterator<Item = (&String, Self)> {
        let all = shard.iter().filter_map(|(key, text)| Some((key, serde_json::from_str::<Self>(text).ok()?)));
        all.filter(move |(_, record)| record.expires > now)
    }

    /// Returns `shard` with this record, which was issued after the revocation at `cutoff`.
    pub fn add_to(&self, shard: &Data, cutoff: Option<Timestamp>, now: Timestamp) -> Data {
        let key = key_of(&format!("{:?}", (&self.name, &self.groups, &self.issuer, cutoff.map(|at| at.0))));
        let mut merged = self.clone();
        if let Some(known) = shard.get(&key).and_then(|text| serde_json::from_str::<Self>(text).ok()) {
            merged.issued = merged.issued.max(known.issued);
            merged.expires = merged.expires.max(known.expires);
        }
        let mut shard = shard.clone();
        shard.extend(serde_json::to_string(&merged).map(|text| (key, text)));
        Self::prune(&shard, now)
    }

    /// Returns `shard` without expired records and within its size limit.
    pub fn prune(shard: &Data, now: Timestamp) -> Data {
        let mut records: Vec<_> = Self::read_all(shard, now).collect();
        records.shared_sort_by_key(|(_, record)| std::cmp::Reverse(record.expires));
        let mut bytes = 0;
        let entries = records.into_iter().filter_map(|(key, _)| shard.get_key_value(key));
        let kept = entries.take_while(|(key, text)| {
            bytes += key.len() + text.len();
            bytes <= MAX_SHARD_BYTES
        });
        kept.map(|(key, text)| (key.clone(), text.clone())).collect_tree()
    }
}

/// 128 bits of the SHA-256 of `text`, in hexadecimal.
fn key_of(text: &str) -> String {
    inspect::fingerprint(text.as_bytes()).to_string().chars().take(32).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::{ADMINS_GROUP, SignError, SigningAuthority, first_certificate, request_in_groups};

    const NOW: Timestamp = Timestamp(1_790_000_000_123_456);

    fn record(name: &str, issued: Timestamp, days: u32) -> UserRecord {
        UserRecord { name: name.into(), groups: Vec::new(), issued, expires: issued + DAY * days, issuer: "ca".into() }
    }

    #[test]
    fn user_revocation_rejects_only_earlier_certificates_of_that_name() {
        let mut revoked = UserRevocations::default();
        revoked.revoke("Jane Doe <j@example.com>", NOW).unwrap();
        revoked.revoke("Jane Doe <j@example.com>", Timestamp(5)).unwrap();
        let revoked = UserRevocations::from_data(&revoked.to_data()).unwrap();
        assert!(revoked.rejects("Jane Doe <j@example.com>", Timestamp(NOW.0 - 1)));
        assert!(!revoked.rejects("Jane", Timestamp(0)));
        let reissued = revoked.issue_time("Jane Doe <j@example.com>", Timestamp(NOW.0 - 9));
        assert!(!revoked.rejects("Jane Doe <j@example.com>", reissued));
        assert!(UserRevocations::from_data(&[("a".into(), "soon jane".into())].into()).is_err());
    }

    #[test]
    fn user_revocations_fit_a_config_map_and_outlive_certificates() {
        let mut revoked = UserRevocations::default();
        for index in 0..MAX_REVOKED_USERS {
            revoked.revoke(&format!("{index}{}", "é".repeat(400)), NOW).unwrap();
        }
        assert_eq!(revoked.revoke("more", NOW), Err(UserRevocationError::Full));
        assert!(revoked.to_data().iter().map(|(key, text)| key.len() + text.len()).sum::<usize>() < 1 << 20);
        revoked.prune(NOW + DAY * 365);
        assert_eq!(revoked.iter().count(), MAX_REVOKED_USERS);
        revoked.prune(NOW + RETENTION);
        assert_eq!(revoked.iter().count(), 0);
    }

    #[test]
    fn user_records_merge_until_a_revocation_and_expire() {
        let shard = record("jane", NOW, 5).add_to(&Data::new(), None, NOW);
        let shard = record("jane", NOW + DAY, 1).add_to(&shard, None, NOW);
        let merged: Vec<_> = UserRecord::read_all(&shard, NOW).map(|(_, record)| record).collect();
        assert_eq!(merged, [record("jane", NOW + DAY, 4)]);
        let shard = record("jane", NOW + DAY * 2, 1).add_to(&shard, Some(NOW + DAY * 2), NOW);
        assert_eq!([0, 3, 5].map(|days| UserRecord::prune(&shard, NOW + DAY * days).len()), [2, 1, 0]);
    }

    #[test]
    fn user_records_are_bounded() {
        let add = |shard, days| record(&format!("{days}{}", "x".repeat(10_000)), NOW, days).add_to(&shard, None, NOW);
        let shard = (1..=40).fold(Data::new(), add);
        assert!(shard.values().map(String::len).sum::<usize>() <= MAX_SHARD_BYTES);
        assert!(UserRecord::read_all(&shard, NOW).any(|(_, record)| record.expires == NOW + DAY * 40));
    }

    #[test]
    fn user_certificate_carries_every_group_but_no_reserved_one() {
        let ca = SigningAuthority::generate(NOW).unwrap();
        let sign = |groups: &[String]| ca.sign_client(&request_in_groups("jane", groups)?.1, DAY, NOW);
        for count in [0, 1, 2, 32] {
            let groups: Vec<String> = (0..count).map(|index| format!("team-{index}")).collect();
            let pem = sign(&groups).unwrap();
            assert_eq!(first_certificate(&pem).unwrap().groups(), groups);
            let ca_der = inspect::first_der(ca.certificate_pem()).unwrap();
            assert!(inspect::signed_by(&inspect::first_der(&pem).unwrap(), &ca_der));
        }
        for reserved in [ADMINS_GROUP, "system:nodes"] {
            assert!(matches!(sign(&["staff".into(), reserved.into()]), Err(SignError::User(_))), "{reserved}");
        }
        assert!(matches!(sign(&vec!["a".into(); 33]), Err(SignError::Rule(_))));
    }

    #[test]
    fn user_certificate_may_name_a_kubernetes_component_but_no_cluster_identity() {
        let ca = SigningAuthority::generate(NOW).unwrap();
        let sign = |user: &str| ca.sign_client(&request_in_groups(user, &[])?.1, DAY, NOW);
        let certificate = first_certificate(&sign("system:kube-scheduler").unwrap()).unwrap();
        assert_eq!((certificate.user(), certificate.node_at_api()), ("system:kube-scheduler", None));
        for name in ["node:n1", "controller:job", "serviceaccount:shop:bot", "shoal:manifests", "anonymous"] {
            assert!(matches!(sign(&format!("system:{name}")), Err(SignError::User(_))), "{name}");
        }
    }
}

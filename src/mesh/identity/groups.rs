//! Subjects with several organizations, which Kubernetes reads as groups.
//!
//! `rcgen` keeps one value for each attribute type. Further groups are therefore encoded under placeholder types of the
//! same length, which are replaced with `organizationName` both in the signed bytes and in the result.

use rcgen::{DistinguishedName, DnType, KeyPair, PublicKeyData, SignatureAlgorithm, SigningKey};

use super::NODES_GROUP;
use super::issue::{Leaf, SignError};
use super::user_policy::is_cluster_identity;

/// Maximum number of groups in a certificate. Each needs a placeholder arc below 128.
const MAX_GROUPS: usize = 32;
/// The last arc of `organizationName`, 2.5.4.10.
const ORGANIZATION: u8 = 10;
/// The last arc of the first placeholder.
const FIRST_PLACEHOLDER: u8 = 96;

impl Leaf {
    /// The certificate of a user in any number of groups.
    pub(super) fn user(user: &str, groups: &[String]) -> Result<Self, SignError> {
        if groups.len() > MAX_GROUPS {
            return Err(SignError::Rule(format!("a certificate can name at most {MAX_GROUPS} groups")));
        }
        if user.chars().chain(groups.iter().flat_map(|group| group.chars())).any(char::is_control) {
            return Err(SignError::Rule("user and group names must not contain control characters".into()));
        }
        if user.is_empty() || is_cluster_identity(user) || groups.iter().any(|group| group == NODES_GROUP) {
            return Err(SignError::User(user.to_owned()));
        }
        let mut groups = groups.iter().filter(|group| !group.is_empty());
        let leaf = Self::client(user, groups.next().map_or("", String::as_str));
        Ok(Self { more_groups: groups.cloned().collect(), ..leaf })
    }
}

/// Appends groups to a subject that must then be signed with a [`GroupSigner`].
pub fn push(subject: &mut DistinguishedName, groups: &[String]) {
    for (arc, group) in (u64::from(FIRST_PLACEHOLDER)..).zip(groups) {
        subject.push(DnType::CustomDnType(vec![2, 5, 4, arc]), group.as_str());
    }
}

/// Signs a certificate or a request whose subject has `placeholders` groups from [`push`].
pub struct GroupSigner<'a> {
    pub key: &'a KeyPair,
    pub placeholders: usize,
}

impl GroupSigner<'_> {
    /// Replaces the placeholders in `der`. The first match is the right one: the subject precedes the public key and the
    /// extensions, and names contain no control characters.
    pub fn resolve(&self, der: &[u8]) -> Vec<u8> {
        let mut der = der.to_vec();
        for arc in (FIRST_PLACEHOLDER..).take(self.placeholders) {
            let encoded = [0x06, 0x03, 0x55, 0x04, arc];
            let start = der.windows(encoded.len()).position(|window| window == encoded);
            if let Some(last) = start.and_then(|start| der.get_mut(start + encoded.len() - 1)) {
                *last = ORGANIZATION;
            }
        }
        der
    }
}

impl PublicKeyData for GroupSigner<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.key.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.key.algorithm()
    }
}

impl SigningKey for GroupSigner<'_> {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.key.sign(&self.resolve(message))
    }
}

//! The settings `upgrade.*`.

use std::time::Duration;

use minisign_verify::PublicKey;

/// How a node takes part in upgrades.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UpgradeSettings {
    /// Whether the node accepts binaries and restart commands from the cluster.
    pub enabled: bool,
    /// Minisign public keys in base64. If there are any, a binary needs the signature of one.
    pub public_keys: Vec<String>,
    /// The delay between the last node's upgrade by hand and the rise of the feature level.
    pub finalize_after: Duration,
}

/// Validates an item of `upgrade.public_keys`.
pub fn parse_public_key(text: &str) -> Result<String, String> {
    PublicKey::from_base64(text)
        .map(|_| text.to_owned())
        .map_err(|_| "expected a minisign public key, which is the second line of minisign.pub".to_owned())
}

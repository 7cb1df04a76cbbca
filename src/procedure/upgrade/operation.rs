//! The stored record of the latest upgrade, rollback or finalization.
//!
//! A release reads the records of its successors after a rollback, so later releases may only add optional fields.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The version of the stored record.
pub const FORMAT: u32 = 1;
/// The largest binary that a node accepts.
pub const MAX_BINARY_BYTES: u64 = 1 << 30;
/// The largest signature file that a node accepts.
pub const MAX_SIGNATURE_BYTES: usize = 2048;
/// The limits of the health timeout. The maximum leaves time to return within the default restart grace of 5 min.
pub const HEALTH_TIMEOUT_SECONDS: RangeInclusive<u64> = 3..=240;

/// A SHA-256 digest as 64 lower-case hexadecimal digits. It is safe to use as a file name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Checksum(String);

/// The binary that an upgrade installs, on all nodes but those of `other_architectures`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeOffer {
    pub sha256: Checksum,
    pub size_bytes: u64,
    /// The text of a minisign signature file.
    pub signature: Option<String>,
    /// The node that received the upload.
    pub uploaded_to: String,
    /// By the value of `kubernetes.io/arch`. Empty below feature level 12.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other_architectures: BTreeMap<String, OfferedBinary>,
}

/// The binary for one architecture.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OfferedBinary {
    pub sha256: Checksum,
    pub size_bytes: u64,
    /// The text of a minisign signature file.
    pub signature: Option<String>,
}

/// The purpose of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum UpgradeGoal {
    /// Every node runs the binary for its architecture.
    Upgrade(UpgradeOffer),
    /// Every node runs the binary that it ran at the last finalization.
    Rollback,
    /// No node can roll back, and the feature level is the highest that all nodes support.
    Finalize,
}

/// The conditions under which a restarted node keeps its binary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HealthGate {
    /// How long the node must be healthy without interruption.
    pub settle_seconds: u64,
    /// The time from the restart until a node that has not passed returns to the binary that it ran before.
    pub timeout_seconds: u64,
}

/// The progress of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradePhase {
    Running,
    Succeeded,
    /// It failed. No further node restarts.
    Stopped,
}

/// One upgrade, rollback or finalization.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeOperation {
    /// See [`FORMAT`].
    pub format: u32,
    /// Higher than that of every earlier operation. Nodes report their failures under it.
    pub id: u64,
    pub goal: UpgradeGoal,
    pub gate: HealthGate,
    /// The administrator who started it.
    pub user: String,
    /// The start in RFC 3339.
    pub started: String,
    pub phase: UpgradePhase,
    /// The only node that may restart. It is committed before the node gets the command.
    pub restarting: Option<String>,
    /// Whether that node ran a test pod before its restart, and so must run one after it. `None` until it has tried.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ran_test_pod: Option<bool>,
    /// The result; empty while the operation runs.
    pub message: String,
}

impl Checksum {
    pub fn from_digest(digest: &[u8; 32]) -> Self {
        Self(digest.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The first 12 digits, for messages.
    pub fn short(&self) -> &str {
        self.0.get(..12).unwrap_or(&self.0)
    }
}

impl TryFrom<String> for Checksum {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(Self(text.to_ascii_lowercase()));
        }
        Err("expected a SHA-256 checksum of 64 hexadecimal digits".to_owned())
    }
}

impl FromStr for Checksum {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.to_owned().try_into()
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl UpgradeOffer {
    /// The binary for a node of this architecture.
    pub fn binary_for(&self, architecture: &str) -> OfferedBinary {
        self.other_architectures.get(architecture).cloned().unwrap_or_else(|| OfferedBinary {
            sha256: self.sha256.clone(),
            size_bytes: self.size_bytes,
            signature: self.signature.clone(),
        })
    }

    /// The checksum of [`Self::binary_for`].
    pub fn checksum_for(&self, architecture: &str) -> &Checksum {
        self.other_architectures.get(architecture).map_or(&self.sha256, |binary| &binary.sha256)
    }

    /// The checksums of all binaries.
    pub fn checksums(&self) -> impl Iterator<Item = &Checksum> {
        std::iter::once(&self.sha256).chain(self.other_architectures.values().map(|binary| &binary.sha256))
    }
}

impl UpgradeGoal {
    /// The noun for messages.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Upgrade(_) => "upgrade",
            Self::Rollback => "rollback",
            Self::Finalize => "finalization",
        }
    }

    /// Whether both have the same result.
    pub fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Upgrade(own), Self::Upgrade(other)) => own.checksums().eq(other.checksums()),
            _ => self == other,
        }
    }
}

impl HealthGate {
    /// Checks that a healthy node can pass the gate.
    pub fn validate(self) -> Result<(), String> {
        let (least, most) = (HEALTH_TIMEOUT_SECONDS.start(), HEALTH_TIMEOUT_SECONDS.end());
        if !HEALTH_TIMEOUT_SECONDS.contains(&self.timeout_seconds) {
            return Err(format!("the health timeout must be between {least}s and {most}s"));
        }
        if self.settle_seconds > self.timeout_seconds / 2 {
            return Err("the settle time must be at most half of the health timeout".to_owned());
        }
        Ok(())
    }

    /// The longest time for which a node process is absent if its binary hangs: the timeout, its stop and a start.
    pub fn longest_absence(self) -> Duration {
        self.timeout() + Duration::from_secs(30)
    }

    pub fn settle(self) -> Duration {
        Duration::from_secs(self.settle_seconds)
    }

    pub fn timeout(self) -> Duration {
        Duration::from_secs(self.timeout_seconds)
    }
}

impl Default for HealthGate {
    fn default() -> Self {
        Self { settle_seconds: 10, timeout_seconds: 120 }
    }
}

impl UpgradeOperation {
    /// A running operation.
    pub fn new(id: u64, goal: UpgradeGoal, gate: HealthGate, user: String, started: String) -> Self {
        let phase = UpgradePhase::Running;
        Self {
            format: FORMAT,
            id,
            goal,
            gate,
            user,
            started,
            phase,
            restarting: None,
            ran_test_pod: None,
            message: String::new(),
        }
    }

    pub fn is_running(&self) -> bool {
        self.phase == UpgradePhase::Running
    }

    /// Whether a restart command of the operation `id` to `node` is current. One from a deposed leader may not be.
    pub fn allows_restart(&self, id: u64, node: &str) -> bool {
        self.is_running() && self.id == id && self.restarting.as_deref() == Some(node)
    }
}

//! A node's private keys and stage, and their files in the data directory.
//!
//! The stage has its own file, so that a node that loses its key still refuses plain text.

use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shoal_model::Cidr;
use shoal_node::net::wireguard::{TunnelKey, TunnelStage};
use shoal_world::clock::{Clock as _, SystemClock};
use shoal_world::entropy::{Entropy, SystemEntropy};

use crate::volume::persistent::unless_missing;

/// The directory of these files, in the data directory.
pub(super) const DIRECTORY: &str = "wireguard";
/// Has one line each for the key, its creation time, and the next key if there is one.
const KEY_FILE: &str = "key";
const STAGE_FILE: &str = "stage";
/// The pod and Service ranges, one in each line.
const RANGES_FILE: &str = "ranges";

/// A Curve25519 private key. `Debug` prints only its public key.
#[derive(Clone, PartialEq, Eq)]
pub struct PrivateKey {
    secret: [u8; 32],
    public: TunnelKey,
}

/// The state that must survive a reboot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredTunnel {
    pub stage: TunnelStage,
    pub key: PrivateKey,
    /// The key that replaces `key` at the end of a rotation.
    pub next_key: Option<PrivateKey>,
    /// Seconds since the Unix epoch.
    pub key_created: u64,
}

impl PrivateKey {
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let mut secret = [0; 32];
        entropy.fill(&mut secret);
        Self::from_bytes(secret)
    }

    /// Clamps the bytes (RFC 7748, section 5). Devices do so too, and their key must compare equal to this one.
    pub fn from_bytes(mut secret: [u8; 32]) -> Self {
        secret[0] &= 0xf8;
        secret[31] = (secret[31] & 0x7f) | 0x40;
        Self { secret, public: TunnelKey(x25519_dalek::x25519(secret, x25519_dalek::X25519_BASEPOINT_BYTES)) }
    }

    pub fn public(&self) -> TunnelKey {
        self.public
    }

    pub(super) fn secret(&self) -> [u8; 32] {
        self.secret
    }

    fn parse(text: &str) -> Option<Self> {
        STANDARD.decode(text).ok()?.try_into().ok().map(Self::from_bytes)
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the private key of {}", self.public)
    }
}

/// Returns `None` if encryption is off. Replaces a lost key, and reads a lost stage as the strictest one.
pub(super) fn load(directory: &Path) -> io::Result<Option<StoredTunnel>> {
    let stage = read(&directory.join(STAGE_FILE))?;
    let keys = read(&directory.join(KEY_FILE))?;
    if stage.is_none() && keys.is_none() {
        return Ok(None);
    }
    let stage = stage.and_then(|text| TunnelStage::parse(text.trim())).unwrap_or(TunnelStage::Require);
    if let Some(stored) = keys.and_then(|text| parse(stage, &text)) {
        return Ok(Some(stored));
    }
    tracing::warn!(directory = %directory.display(), "the WireGuard key is missing or damaged; generating a new one");
    let key_created = u64::try_from(SystemClock.now().jiff().as_second()).unwrap_or(0);
    let stored = StoredTunnel { stage, key: PrivateKey::generate(&SystemEntropy::new()), next_key: None, key_created };
    // A full disk must not keep the node from its peers.
    if let Err(error) = save(directory, &stored) {
        tracing::warn!(%error, "failed to store the new WireGuard key; the next start generates another");
    }
    Ok(Some(stored))
}

pub(super) fn save(directory: &Path, stored: &StoredTunnel) -> io::Result<()> {
    create_directory(directory)?;
    // The stage comes first and goes last: a key without a stage is read as damage.
    replace(directory, STAGE_FILE, &format!("{}\n", stored.stage.name()))?;
    let line = |key: &PrivateKey| format!("{}\n", STANDARD.encode(key.secret));
    let next = stored.next_key.as_ref().map_or_default(line);
    replace(directory, KEY_FILE, &format!("{}{}\n{next}", line(&stored.key), stored.key_created))
}

pub(super) fn save_ranges(directory: &Path, ranges: &[Cidr]) -> io::Result<()> {
    let lines: Vec<String> = ranges.iter().map(|range| format!("{range}\n")).collect();
    create_directory(directory)?;
    replace(directory, RANGES_FILE, &lines.concat())
}

/// The stored ranges, unless encryption is being turned on or off. A single node has them without a stage.
pub(super) fn required_ranges(directory: &Path) -> io::Result<Vec<Cidr>> {
    let stage = read(&directory.join(STAGE_FILE))?.and_then(|text| TunnelStage::parse(text.trim()));
    let ranges =
        read(&directory.join(RANGES_FILE))?.filter(|_| stage.is_none_or(|stage| stage == TunnelStage::Require));
    Ok(ranges.unwrap_or_default().lines().filter_map(|line| line.parse().ok()).collect())
}

pub(super) fn remove(directory: &Path) -> io::Result<()> {
    if unless_missing(fs::remove_file(directory.join(KEY_FILE)))?.is_some() {
        File::open(directory)?.sync_all()?;
    }
    unless_missing(fs::remove_dir_all(directory)).map(drop)
}

fn parse(stage: TunnelStage, text: &str) -> Option<StoredTunnel> {
    let mut lines = text.lines();
    let key = PrivateKey::parse(lines.next()?)?;
    let key_created = lines.next()?.parse().ok()?;
    let next_key = match lines.next() {
        Some(line) => Some(PrivateKey::parse(line)?),
        None => None,
    };
    Some(StoredTunnel { stage, key, next_key, key_created })
}

fn create_directory(directory: &Path) -> io::Result<()> {
    if !directory.is_dir() {
        DirBuilder::new().mode(0o700).create(directory)?;
        File::open(directory.join(".."))?.sync_all()?;
    }
    Ok(())
}

/// Replaces a file atomically and durably, unless it has this content.
fn replace(directory: &Path, name: &str, text: &str) -> io::Result<()> {
    let path = directory.join(name);
    if fs::read(&path).is_ok_and(|found| found == text.as_bytes()) {
        return Ok(());
    }
    let draft = path.with_extension("draft");
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(draft, path)?;
    File::open(directory)?.sync_all()
}

fn read(path: &Path) -> io::Result<Option<String>> {
    Ok(unless_missing(fs::read(path))?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn saved(directory: &Path) -> StoredTunnel {
        let [key, next] = [[1; 32], [2; 32]].map(PrivateKey::from_bytes);
        let stored = StoredTunnel { stage: TunnelStage::Prefer, key, next_key: Some(next), key_created: 7 };
        save(directory, &stored).unwrap();
        stored
    }

    #[test]
    fn debug_prints_the_public_key_that_wg_derives() {
        let text = format!("{:?}", PrivateKey::from_bytes([0xff; 32]));
        assert_eq!(text, "the private key of hHwNLDdSNPNl5mCVUYejc1oPdhPRYJ06ak2MU66qWiI=");
    }

    #[test]
    fn keys_are_stored_privately_until_removed() {
        let data = tempfile::tempdir().unwrap();
        let directory = data.path().join(DIRECTORY);
        let stored = saved(&directory);
        assert_eq!(load(&directory).unwrap(), Some(stored));
        assert_eq!(directory.join(KEY_FILE).metadata().unwrap().mode() & 0o777, 0o600);
        remove(&directory).unwrap();
        remove(&directory).unwrap();
        assert_eq!(load(&directory).unwrap(), None);
    }

    #[test]
    fn damaged_files_never_lower_the_stage() {
        let data = tempfile::tempdir().unwrap();
        for (name, stage) in [(KEY_FILE, TunnelStage::Prefer), (STAGE_FILE, TunnelStage::Require)] {
            for is_deleted in [false, true] {
                let before = saved(data.path());
                let path = data.path().join(name);
                let damaged = if is_deleted { fs::remove_file(path) } else { fs::write(path, [0xff; 9]) };
                damaged.unwrap();
                let after = load(data.path()).unwrap().unwrap();
                assert_eq!(after.stage, stage);
                assert_eq!(after.key == before.key, name == STAGE_FILE);
                assert_eq!(load(data.path()).unwrap(), Some(after));
            }
        }
    }
}

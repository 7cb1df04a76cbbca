//! The checks that a binary passes on each node before any node restarts.

#[cfg(feature = "fuzz")]
pub mod fuzz;

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use minisign_verify::{PublicKey, Signature};
use parking_lot::Mutex;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use shoal_procedure::upgrade::elf;
use shoal_procedure::upgrade::node::BinaryInfo;
use shoal_procedure::upgrade::operation::{Checksum, OfferedBinary};

/// The directory of delivered binaries, in the data directory.
pub(super) const DIRECTORY: &str = "upgrade";
/// The running binary, even if its file was replaced or removed.
pub const OWN_BINARY: &str = "/proc/self/exe";
/// The hidden command of the trial run. The arguments of `shoal up` follow it, and it prints a [`TrialRunReport`].
pub const CHECK_COMMAND: &str = "upgrade-check";
const TRIAL_RUN_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of characters of a failed trial run's output that are reported.
const MAX_OUTPUT_CHARS: usize = 600;
const BUFFER_BYTES: usize = 256 << 10;

/// The output of [`CHECK_COMMAND`]. Later releases may only add fields.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrialRunReport {
    pub version: String,
    pub feature_level: u32,
}

impl TrialRunReport {
    pub fn of_this_binary() -> Self {
        let version = format!("{}+{}", shoal_model::version::VERSION, shoal_model::version::commit());
        Self { version: version.trim_end_matches('+').to_owned(), feature_level: shoal_store::level::able() }
    }
}

/// Describes the running binary. The first call may read all of it, and blocks the others until it has.
pub fn own_binary() -> io::Result<BinaryInfo> {
    static SHA256: Mutex<Option<Checksum>> = Mutex::new(None);
    let mut known = SHA256.lock();
    let sha256 = match known.clone().or_else(delivered_checksum) {
        Some(sha256) => sha256,
        None => checksum(Path::new(OWN_BINARY))?,
    };
    *known = Some(sha256.clone());
    let TrialRunReport { version, feature_level } = TrialRunReport::of_this_binary();
    Ok(BinaryInfo { sha256, version, feature_level })
}

/// The checksum of the running binary if `shoal upgrade` delivered it, to `upgrade/CHECKSUM/shoal`.
pub(super) fn delivered_checksum() -> Option<Checksum> {
    let binary = std::env::current_exe().ok()?;
    let parent = binary.parent().filter(|parent| parent.parent().is_some_and(|above| above.ends_with(DIRECTORY)))?;
    parent.file_name()?.to_str()?.parse().ok()
}

/// The SHA-256 digest of a file. Blocks.
pub fn checksum(path: &Path) -> io::Result<Checksum> {
    let mut context = Context::new(&SHA256);
    read_blocks(path, |block| context.update(block))?;
    let digest = context.finish();
    Ok(Checksum::from_digest(digest.as_ref().try_into().map_err(io::Error::other)?))
}

/// The architecture of a complete executable. Blocks.
pub fn architecture(path: &Path) -> io::Result<&'static str> {
    let file = File::open(path)?;
    let size_bytes = file.metadata()?.len();
    let mut head = Vec::new();
    file.take(elf::HEAD_BYTES as u64).read_to_end(&mut head)?;
    elf::architecture(&head, size_bytes).map_err(io::Error::other)
}

/// Checks everything that can be checked without running the file. Blocks.
pub(super) fn check_file(path: &Path, offer: &OfferedBinary, public_keys: &[String]) -> io::Result<()> {
    let found = checksum(path)?;
    if found != offer.sha256 {
        return Err(io::Error::other(format!("its checksum is {}, not {}", found.short(), offer.sha256.short())));
    }
    if !public_keys.is_empty() {
        let signature = offer.signature.as_deref().ok_or_else(|| {
            io::Error::other("`upgrade.public_keys` requires a signature; use a signed release folder, or --signature")
        })?;
        check_signature(path, signature, public_keys, "`upgrade.public_keys`")?;
    }
    match architecture(path)? {
        std::env::consts::ARCH => Ok(()),
        other => Err(io::Error::other(format!(
            "it is built for {other}, but the node runs on {}; pass a release folder with every architecture",
            std::env::consts::ARCH
        ))),
    }
}

/// Runs the binary with this node's arguments and environment. It loads the settings and changes nothing.
pub(super) async fn trial_run(path: &Path, feature_level: u32) -> io::Result<TrialRunReport> {
    let mut command = Command::new(path);
    command.arg(CHECK_COMMAND).args(std::env::args_os().skip(1)).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(TRIAL_RUN_TIMEOUT, command.output()).await;
    let output = output.map_err(|_| io::Error::other("its trial run timed out"))?;
    let output = output.map_err(|error| io::Error::other(format!("failed to execute {}: {error}", path.display())))?;
    if !output.status.success() {
        let printed: String = String::from_utf8_lossy(&output.stderr).chars().take(MAX_OUTPUT_CHARS).collect();
        let printed = printed.split_whitespace().collect::<Vec<_>>().join(" ");
        return Err(io::Error::other(format!("its trial run failed ({}): {printed}", output.status)));
    }
    let report: TrialRunReport = serde_json::from_slice(&output.stdout)
        .map_err(|_| io::Error::other("it is not a release of Shoal that supports `shoal upgrade`"))?;
    if report.feature_level < feature_level {
        let supported = report.feature_level;
        return Err(io::Error::other(format!(
            "it supports feature level {supported}, but the cluster is at {feature_level}"
        )));
    }
    Ok(report)
}

/// Checks a minisign signature of a file. `origin` names the setting or flag that has the keys. Blocks.
pub fn check_signature(path: &Path, signature: &str, public_keys: &[String], origin: &str) -> io::Result<()> {
    let signature = Signature::decode(signature)
        .map_err(|error| io::Error::other(format!("its signature is not in the format of minisign: {error}")))?;
    let keys: Vec<PublicKey> = public_keys.iter().filter_map(|key| PublicKey::from_base64(key).ok()).collect();
    let mut verifier = keys.iter().find_map(|key| key.verify_stream(&signature).ok()).ok_or_else(|| {
        io::Error::other(format!("its signature is not from a key in {origin}, or is in minisign's legacy format"))
    })?;
    read_blocks(path, |block| verifier.update(block))?;
    verifier.finalize().map_err(|_| io::Error::other("its signature does not match its content"))
}

fn read_blocks(path: &Path, mut consume: impl FnMut(&[u8])) -> io::Result<()> {
    let mut file = File::open(path)?;
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(()),
            length => consume(buffer.get(..length).unwrap_or_default()),
        }
    }
}

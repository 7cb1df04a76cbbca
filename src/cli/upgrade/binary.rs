//! A binary that has passed the client's checks.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use crate::arguments::cluster::UpgradeFlags;
use crate::failure::Failure;
use shoal_actors::upgrade::{settings, verify};
use shoal_procedure::upgrade::elf;
use shoal_procedure::upgrade::operation::{Checksum, MAX_BINARY_BYTES, MAX_SIGNATURE_BYTES, OfferedBinary};

/// A complete executable on this machine.
pub(super) struct LocalBinary {
    /// Its name in messages.
    pub name: String,
    pub file: File,
    /// As in the label `kubernetes.io/arch`.
    pub architecture: &'static str,
    pub offered: OfferedBinary,
}

impl LocalBinary {
    pub fn new(name: String, file: File, signature: Option<String>) -> Result<Self, Failure> {
        let path = path_of(&file);
        let architecture = elf::architecture_label(verify::architecture(&path)?);
        let offered = OfferedBinary { sha256: verify::checksum(&path)?, size_bytes: file.metadata()?.len(), signature };
        Ok(Self { name, file, architecture, offered })
    }

    /// Opens the binary that the command line names.
    pub fn open(path: &Path, flags: &UpgradeFlags) -> Result<Self, Failure> {
        if !path.try_exists()? {
            return Err(Failure::new("no such file or directory; a URL must start with https:// or http://"));
        }
        let file = open_regular(path, MAX_BINARY_BYTES)?;
        let beside = Some(path.with_added_extension("minisig")).filter(|beside| beside.exists());
        let signature = flags.signature.clone().or(beside).map(|path| read_minisign_file(&path)).transpose()?;
        let binary = Self::new(path.display().to_string(), file, signature)?;
        check_sha256(&binary.offered.sha256, flags.sha256.as_ref())?;
        if let Some(key) = &flags.public_key {
            let signature = binary.offered.signature.as_deref();
            let signature =
                signature.ok_or_else(|| Failure::new("--public-key requires a signature; pass it with --signature"))?;
            verify::check_signature(&path_of(&binary.file), signature, &[public_key(key)?], "--public-key")?;
        }
        Ok(binary)
    }
}

/// The key in base64, given the key itself or the path of `minisign.pub`.
pub(super) fn public_key(argument: &str) -> Result<String, Failure> {
    let path = Path::new(argument);
    let text = if path.exists() { read_minisign_file(path)? } else { argument.to_owned() };
    settings::parse_public_key(text.trim().lines().last().unwrap_or_default())
        .map_err(|_| Failure::usage("--public-key takes the path of minisign.pub, or the second line of that file"))
}

pub(super) fn check_sha256(found: &Checksum, expected: Option<&Checksum>) -> Result<(), Failure> {
    match expected.filter(|expected| *expected != found) {
        Some(expected) => Err(Failure::new(format!("its SHA-256 checksum is {found}, not {expected}"))),
        None => Ok(()),
    }
}

/// Checks the type first, because opening a FIFO would block.
pub(super) fn open_regular(path: &Path, max_bytes: u64) -> Result<File, Failure> {
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > max_bytes {
        return Err(Failure::new(format!("expected a regular file of at most {max_bytes} bytes")));
    }
    Ok(File::open(path)?)
}

/// A path that opens the file again at its start, even if it has no name.
pub(super) fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn read_minisign_file(path: &Path) -> Result<String, Failure> {
    open_regular(path, MAX_SIGNATURE_BYTES as u64)
        .and_then(|file| Ok(std::io::read_to_string(file)?))
        .map_err(|failure| failure.context(&format!("cannot read {}", path.display())))
}

//! Access to the checks of an upgrade binary, for the fuzz target `worker`.

use std::io;
use std::path::Path;

use shoal_procedure::upgrade::operation::OfferedBinary;

/// Checks a file that was offered with its correct checksum. The file is never executed.
pub fn check_binary(path: &Path, signature: &str, public_keys: &[String]) -> io::Result<()> {
    let offer = OfferedBinary {
        sha256: super::checksum(path)?,
        size_bytes: path.metadata()?.len(),
        signature: Some(signature.to_owned()),
    };
    super::check_file(path, &offer, public_keys)
}

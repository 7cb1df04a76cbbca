//! Reads a file that containers have written into a volume.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::Error;
use crate::directory::Directory;
use shoal_world::task::spawn_blocking;

/// The first `limit` bytes of the file `path` in `volume`; `None` if it does not exist.
pub(super) async fn read(volume: &Path, path: &Path, limit: u64) -> Result<Option<Vec<u8>>, Error> {
    let (volume, path) = (volume.to_owned(), path.to_owned());
    let result = spawn_blocking(move || read_beneath(&volume, &path, limit)).await;
    match result.map_err(|error| Error::System(error.to_string()))? {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::Config(error.to_string())),
    }
}

fn read_beneath(volume: &Path, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let found = File::from(Directory::open(volume)?.resolve(path.strip_prefix("/").unwrap_or(path))?);
    // Checked before the open: opening a pipe blocks, and opening a device can have effects.
    if !found.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"));
    }
    // Without `O_NONBLOCK`, a container could delay the open with a lease.
    let same = format!("/proc/self/fd/{}", found.as_raw_fd());
    let file = File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(same)?;
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[tokio::test]
    async fn read_file_stays_in_the_volume() {
        let root = tempfile::tempdir().unwrap();
        let volume = root.path().join("volume");
        fs::create_dir_all(volume.join("sub")).unwrap();
        fs::write(volume.join("sub/file"), "inside").unwrap();
        fs::write(root.path().join("outside"), "outside").unwrap();
        symlink("sub/file", volume.join("link")).unwrap();
        symlink("../outside", volume.join("up")).unwrap();
        symlink(root.path(), volume.join("absolute")).unwrap();
        nix::unistd::mkfifo(&volume.join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        for (path, expected) in [
            ("link", Ok(Some("insi"))),
            ("/sub/file", Ok(Some("insi"))),
            ("none", Ok(None)),
            ("up", Err("the path escapes its base directory")),
            ("absolute/outside", Err("the path escapes its base directory")),
            ("pipe", Err("it is not a regular file")),
            ("sub", Err("it is not a regular file")),
        ] {
            let expected = expected.map(|text| text.map(Vec::from)).map_err(|cause| Error::Config(cause.into()));
            assert_eq!(read(&volume, Path::new(path), 4).await, expected, "{path}");
        }
    }
}

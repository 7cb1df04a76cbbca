//! Private files: modes are checked before anything is read, writes are atomic and durable.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use super::{Error, space_reserve};

const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// The most pieces of the reserve that one write takes.
const MAX_RELEASES: usize = 4;

/// Makes `dir` private, or checks that it is.
pub fn private_dir(dir: &Path) -> Result<(), Error> {
    if !dir.exists() {
        DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir).map_err(failed("create", dir))?;
    }
    check(dir, DIR_MODE)
}

/// The text of a private file; `None` where there is none.
pub fn read(path: &Path) -> Result<Option<String>, Error> {
    match fs::read(path) {
        // Invalid UTF-8 is damage, which the caller's parser reports.
        Ok(bytes) => check(path, FILE_MODE).map(|()| Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed("read", path)(error)),
    }
}

/// Replaces a private file (mode 0600) as a whole; it is durable when this returns. Unchanged content is not written.
/// On a full disk the write takes space from the data directory's reserve.
///
/// # Errors
/// If the file system refuses; the error names the file, and the old content stays.
pub fn write_private(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let has_size = fs::symlink_metadata(path).is_ok_and(|found| found.is_file() && found.len() == bytes.len() as u64);
    if has_size && check(path, FILE_MODE).is_ok() && fs::read(path).is_ok_and(|found| found == bytes) {
        return Ok(());
    }
    let draft = path.with_extension("new");
    let replace = || write_draft(&draft, bytes).and_then(|()| fs::rename(&draft, path));
    let mut outcome = replace();
    for _ in 0..MAX_RELEASES {
        if !outcome.as_ref().is_err_and(is_disk_full) || !space_reserve::release_for(path) {
            break;
        }
        outcome = replace();
    }
    outcome.inspect_err(|_| drop(fs::remove_file(&draft))).map_err(failed("write", path))?;
    // The parent of a bare file name is the empty path.
    sync(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Renames a file within `dir`; durable when this returns.
pub fn rename(dir: &Path, from: &str, to: &str) -> Result<(), Error> {
    fs::rename(dir.join(from), dir.join(to)).map_err(failed("rename", &dir.join(from)))?;
    sync(dir)
}

/// Removes files of `dir` where they are there.
pub fn remove(dir: &Path, names: &[&str]) -> Result<(), Error> {
    for path in names.iter().map(|name| dir.join(name)) {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed("remove", &path)(error)),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Whether no leaf was ever made here: the authority then has no clients yet.
pub fn is_first_start(dir: &Path) -> Result<bool, Error> {
    let entries = fs::read_dir(dir).map_err(failed("list", dir))?;
    let names: Vec<_> = entries.filter_map(Result::ok).map(|entry| entry.file_name()).collect();
    Ok(names.iter().all(|name| name == "ca.key" || name == "ca.new"))
}

fn sync(dir: &Path) -> Result<(), Error> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed("sync", dir))
}

fn write_draft(draft: &Path, bytes: &[u8]) -> io::Result<()> {
    let _ = fs::remove_file(draft);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(draft)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn check(path: &Path, wanted: u32) -> Result<(), Error> {
    let metadata = fs::metadata(path).map_err(failed("read", path))?;
    let mode = metadata.mode() & 0o7777;
    let user = nix::unistd::geteuid().as_raw();
    if mode & 0o077 != 0 {
        return Err(Error::Exposed { path: path.to_path_buf(), mode, wanted });
    }
    if metadata.uid() != user {
        return Err(Error::Foreign { path: path.to_path_buf(), owner: metadata.uid(), user });
    }
    Ok(())
}

pub fn failed<'a>(action: &'static str, path: &'a Path) -> impl Fn(io::Error) -> Error + 'a {
    move |source| Error::Io { action, path: path.to_path_buf(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_content_is_not_written_and_an_error_names_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("member.json");
        write_private(&path, b"one").unwrap();
        // A directory in the place of the draft makes every write fail.
        fs::create_dir(path.with_extension("new")).unwrap();
        write_private(&path, b"one").unwrap();
        assert!(write_private(&path, b"two").unwrap_err().to_string().contains("member.json"));
        assert_eq!(fs::read(&path).unwrap(), b"one");
    }
}

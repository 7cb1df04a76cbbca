//! The destination of a kubeconfig. It is opened before the certificate is issued, so a bad path changes nothing.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use crate::failure::Failure;

/// A file with mode 0600 that is replaced atomically, or a device or pipe.
pub struct OutputFile {
    path: PathBuf,
    file: File,
    /// The temporary file; `None` for a device or pipe.
    draft: Option<PathBuf>,
}

impl OutputFile {
    /// Prepares to write `path`.
    ///
    /// # Errors
    /// If `path` cannot be written.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        Self::try_open(path).map_err(|error| failure(path, &error))
    }

    fn try_open(path: &Path) -> io::Result<Self> {
        // A rename would replace /dev/stdout or a FIFO instead of writing to it.
        let is_special = path.starts_with("/dev/fd") || path == Path::new("/dev/stdout");
        if is_special || fs::metadata(path).is_ok_and(|found| !found.is_file()) {
            return Ok(Self { path: path.to_owned(), file: OpenOptions::new().append(true).open(path)?, draft: None });
        }
        let mut draft = path.as_os_str().to_owned();
        draft.push(format!(".{}.tmp", std::process::id()));
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft)?;
        Ok(Self { path: path.to_owned(), file, draft: Some(draft.into()) })
    }

    /// The destination.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Writes the whole content.
    ///
    /// # Errors
    /// If the write fails. An existing file is then unchanged.
    pub fn write(&mut self, text: &str) -> Result<(), Failure> {
        let written = self.file.write_all(text.as_bytes()).and_then(|()| match &self.draft {
            Some(draft) => self.file.sync_all().and_then(|()| fs::rename(draft, &self.path)),
            None => Ok(()),
        });
        written.map_err(|error| failure(&self.path, &error))
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        if let Some(draft) = &self.draft {
            let _ = fs::remove_file(draft);
        }
    }
}

/// Opens the value of `--output`. Returns `None` for standard output, which `-` also selects.
///
/// # Errors
/// If the path cannot be written.
pub fn open_flag(path: Option<&Path>) -> Result<Option<OutputFile>, Failure> {
    path.filter(|path| *path != Path::new("-")).map(OutputFile::open).transpose()
}

/// Writes `text` to the file, or else to standard output.
///
/// # Errors
/// If the write fails.
pub fn write_or_print(output: Option<OutputFile>, text: &str) -> Result<(), Failure> {
    let Some(mut output) = output else {
        std::print!("{text}");
        return Ok(());
    };
    output.write(text)
}

fn failure(path: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("failed to write {}: {error}; choose another path with --output", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn output_file_is_private_and_leaves_nothing_else_behind() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("jane");
        fs::write(&path, "old").unwrap();
        drop(OutputFile::open(&path).unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        OutputFile::open(&path).unwrap().write("new").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        assert!(OutputFile::open(directory.path()).is_err());
        assert!(OutputFile::open(&directory.path().join("missing/jane")).is_err());
    }
}

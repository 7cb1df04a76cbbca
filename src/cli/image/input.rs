//! The archive of `shoal image import`: a file, standard input or a pipe.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Read};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use crate::failure::Failure;
use shoal_runtime::images::archive_platforms::ArchivePlatforms;
use shoal_world::task::spawn_blocking;

/// An archive that can be read repeatedly.
pub struct ArchiveInput {
    /// Its name in messages.
    pub name: String,
    /// The path by which this process and the node process can open it.
    pub path: PathBuf,
    /// The copy of a stream. It is unlinked, so that an interrupted command leaves nothing behind.
    copy: Option<File>,
}

impl ArchiveInput {
    /// Reads a stream to its end. `-` is standard input.
    pub fn open(argument: &Path) -> Result<Self, Failure> {
        let is_stdin = ["-", "/dev/stdin"].iter().any(|name| argument == Path::new(name));
        let name = if is_stdin { "standard input".to_owned() } else { argument.display().to_string() };
        let failed = |cause: &str| Failure::new(format!("failed to import {name}: {cause}"));
        // In the node process, such a path would name a file of that process.
        let is_descriptor = argument.starts_with("/dev/fd") || argument.starts_with("/proc/self");
        let copied = if is_stdin && io::stdin().is_terminal() {
            return Err(failed("it is a terminal; pipe an archive in, for example from `docker save`"));
        } else if is_stdin {
            copy_stream(&mut io::stdin().lock())
        } else if !argument.exists() || argument.is_dir() {
            return Err(failed("no such file"));
        } else if argument.is_file() && !is_descriptor {
            return Ok(Self { name, path: std::path::absolute(argument)?, copy: None });
        } else {
            File::open(argument).and_then(|mut pipe| copy_stream(&mut pipe))
        };
        let copy = copied.map_err(|error| failed(&error.to_string()))?;
        if copy.metadata()?.len() == 0 {
            return Err(failed("it is empty; check the command that writes the archive"));
        }
        let path = fs::canonicalize("/proc/self")?.join("fd").join(copy.as_raw_fd().to_string());
        Ok(Self { name, path, copy: Some(copy) })
    }

    /// A sandbox node cannot see this process in `/proc`, so it gets a stream as a file in its `data` directory.
    /// The file exists until the result is dropped.
    pub fn expose_to_sandbox(&mut self, data: &Path) -> io::Result<Option<tempfile::TempPath>> {
        if self.copy.is_none() || !data.join(crate::down::SANDBOX_MARKER).exists() {
            return Ok(None);
        }
        let named = tempfile::NamedTempFile::new_in(data)?.into_temp_path();
        fs::copy(&self.path, &named)?;
        self.path = named.to_path_buf();
        Ok(Some(named))
    }

    /// Returns a warning for each of the nodes' `architectures` that cannot run one of the images.
    pub async fn platform_warnings(&self, architectures: &[&str]) -> Vec<String> {
        let path = self.path.clone();
        let read = spawn_blocking(move || ArchivePlatforms::read(Box::new(File::open(path)?))).await;
        // The import itself reports a damaged archive.
        let Ok(Ok(platforms)) = read else { return Vec::new() };
        let warning = |architecture: &&str| {
            Some(format!(
                "{} has an image for {}, which may fail with \"exec format error\" on nodes of the architecture \
                 {architecture}; build it with `--platform linux/{architecture}`",
                self.name,
                platforms.foreign_to(architecture)?
            ))
        };
        architectures.iter().filter_map(warning).collect()
    }
}

/// The advice for an imported image whose default pull policy is `Always`.
pub fn pull_policy_note(image: &str) -> Option<String> {
    (image.ends_with(":latest") && !image.starts_with(shoal_plan::pod::image::BUILT_IN))
        .then(|| format!("pods need `imagePullPolicy: IfNotPresent` to use {image} without its registry"))
}

fn copy_stream(stream: &mut dyn Read) -> io::Result<File> {
    // `/tmp` is often in memory.
    let directory = std::env::var_os("TMPDIR").map_or_else(|| PathBuf::from("/var/tmp"), PathBuf::from);
    let path = directory.join(format!("shoal-import-{}", std::process::id()));
    let created = File::options().write(true).create_new(true).mode(0o600).open(&path);
    let copied = created.and_then(|mut file| {
        fs::remove_file(&path)?;
        io::copy(stream, &mut file)?;
        Ok(file)
    });
    copied.map_err(|error| {
        io::Error::other(format!("cannot copy it to {}: {error}; TMPDIR selects the directory", directory.display()))
    })
}

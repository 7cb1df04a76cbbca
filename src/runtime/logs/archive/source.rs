//! The log source of a node with real containers: log files and their archive.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;

use super::LogArchive;
use crate::logs::{LogFiles, LogSource, ReadOptions};

/// [`LogFiles`] with an archive for the logs of deleted pods.
#[derive(Debug)]
pub struct ArchivedLogFiles(pub Arc<LogArchive>);

impl LogSource for ArchivedLogFiles {
    fn read(&self, path: &Path, options: &ReadOptions) -> io::Result<BoxStream<'static, io::Result<Bytes>>> {
        LogFiles.read(path, options)
    }

    fn disk_usage(&self, directory: &Path) -> io::Result<BTreeMap<String, u64>> {
        LogFiles.disk_usage(directory)
    }

    fn pods(&self, root: &Path) -> io::Result<Vec<PathBuf>> {
        LogFiles.pods(root)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        LogFiles.remove(path)
    }

    fn remove_pod(&self, directory: &Path) -> io::Result<()> {
        LogFiles.remove_pod(directory)
    }

    fn link(&self, path: &Path) -> io::Result<()> {
        LogFiles.link(path)
    }

    fn sync_links(&self, root: &Path) -> io::Result<()> {
        LogFiles.sync_links(root)
    }

    fn archive(&self) -> Option<Arc<LogArchive>> {
        Some(Arc::clone(&self.0))
    }
}

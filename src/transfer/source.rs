//! The sending side of a copy, and what it can tell about the data that it has sent.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use super::entry::{OpenEntry, Stamp};
use super::frame::FrameSink;
use super::manifest::{Sent, SentContent, TreeDigest};
use super::pass::{self, PassContext, PassReport};
use super::walk::display_path;

/// The files whose data a copy may lack, by their paths in the volume, with the stamps of their originals.
pub type OmittedFiles = BTreeMap<Vec<u8>, Stamp>;

/// The sending side of a copy. Use it with one target, which must apply every frame.
pub struct CopySource {
    root: PathBuf,
    sent: Option<Sent>,
    context: PassContext,
    /// After a failed pass, the target's state is unknown.
    has_failed: bool,
}

impl CopySource {
    pub fn open(root: &Path) -> io::Result<Self> {
        OpenEntry::root(root)?;
        Ok(Self { root: root.to_owned(), sent: None, context: PassContext::default(), has_failed: false })
    }

    /// A node of an older release cannot reserve space, and includes XFS's aliases of ACLs in its digests.
    #[must_use]
    pub fn with_legacy_peer(mut self, is_legacy: bool) -> Self {
        self.context.is_legacy = is_legacy;
        self
    }

    /// Sends a file that has one of these stamps as one hole, because the caller already has its data.
    #[must_use]
    pub fn omitting(mut self, stamps: Arc<BTreeSet<Stamp>>) -> Self {
        self.context.omitted = stamps;
        self
    }

    /// For data that only this process writes, between passes: even a recent file is read again only if its stamp changes.
    pub(crate) fn trusting_stamps(mut self) -> Self {
        self.context.trusts_stamps = true;
        self
    }

    /// Later passes fail with [`io::ErrorKind::ResourceBusy`] at a lease, which a frozen process cannot give up.
    pub fn expect_frozen_writers(&mut self) {
        self.context.is_frozen = true;
    }

    /// Sends the changes. A cancelled pass fails with [`io::ErrorKind::TimedOut`], and no pass can follow a failed one.
    pub fn pass(&mut self, sink: &mut dyn FrameSink, is_cancelled: &dyn Fn() -> bool) -> io::Result<PassReport> {
        if std::mem::replace(&mut self.has_failed, true) {
            return Err(io::Error::other("an earlier pass of this copy failed"));
        }
        let root = OpenEntry::root(&self.root)?;
        let (sent, report) = pass::run(root, self.sent.take(), &mut self.context, sink, is_cancelled)?;
        (self.sent, self.has_failed) = (Some(sent), false);
        Ok(report)
    }

    /// The digest of what was sent. It matches no other digest if the sink made reflinks, because those are not read.
    pub fn digest(&self) -> TreeDigest {
        let mut hasher = Xxh3::new();
        self.visit(&mut |path, sent| sent.hash_into(path, &mut hasher));
        TreeDigest::of(&hasher)
    }

    /// One checksum for each entry, for [`Self::first_difference`].
    pub fn checksums(&self) -> Vec<u64> {
        let mut checksums = Vec::new();
        self.visit(&mut |path, sent| checksums.push(sent.checksum(path)));
        checksums
    }

    /// The first path that differs from the tree with these checksums. For a missing entry, that is its directory.
    pub fn first_difference(&self, checksums: &mut dyn Iterator<Item = u64>) -> Option<String> {
        let mut first = None;
        self.visit(&mut |path, sent| {
            if first.is_none() && checksums.next().is_some_and(|other| other != sent.checksum(path)) {
                first = Some(display_path(path));
            }
        });
        first
    }

    /// The files that had a stamp of [`Self::omitting`] in the last pass.
    pub fn omitted_files(&self) -> OmittedFiles {
        let mut files = OmittedFiles::new();
        self.visit(&mut |path, sent| {
            let stamp = match &sent.content {
                SentContent::HardLink(first) => files.get::<[u8]>(first).copied(),
                _ => sent.stamp.filter(|stamp| self.context.omitted.contains(stamp)),
            };
            files.extend(stamp.map(|stamp| (path.to_vec(), stamp)));
        });
        files
    }

    fn visit(&self, visit: &mut dyn FnMut(&[u8], &Sent)) {
        if let Some(root) = &self.sent {
            root.visit(visit);
        }
    }
}

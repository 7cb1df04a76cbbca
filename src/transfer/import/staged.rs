//! The node's copy of an imported directory: it applies the passes, flushes them and verifies the result.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use super::packet::{ImportMessage, ImportPacket, ImportPass, ImportProgress, PassSummary, SentPass, malformed};
use super::sender::OriginalDirectory;
use crate::frame::{CopyFrame, Discard, Edit, FrameCodec, FrameSink};
use crate::manifest::TreeDigest;
use crate::source::CopySource;
use crate::target::{CopyTarget, LimitedTarget};
use crate::walk::display_path;

/// The free space is checked after each this many bytes.
const SPACE_INTERVAL_BYTES: u64 = 4 << 20;
/// What a frame counts as beyond its data, so that empty files cause checks too.
const FRAME_COST_BYTES: u64 = 16 << 10;

/// Returns the bytes that may still be written, and fails if there are none.
pub type SpaceCheck = Box<dyn Fn() -> io::Result<u64> + Send>;

/// A staged copy. Discard it after any failure.
pub struct StagedImport {
    path: PathBuf,
    sink: GuardedSink,
    /// Only during a pass, so that a waiting import holds no buffers.
    codec: Option<FrameCodec>,
    /// Remembers the hashes of the copy, so that each verification reads only the changed files.
    read_back: CopySource,
    /// A directory on this node, opened twice: to copy it, and to hash it if reflinks leave it unread.
    local: Option<(OriginalDirectory, OriginalDirectory)>,
    is_finished: bool,
}

struct GuardedSink {
    target: CopyTarget,
    check_space: SpaceCheck,
    progress: Arc<ImportProgress>,
    unchecked_bytes: u64,
    has_reflinks: bool,
}

impl StagedImport {
    /// `path` is an empty directory. Without an `original` on this node, the data arrives in packets.
    pub fn create(
        path: &Path,
        original: Option<&Path>,
        check_space: SpaceCheck,
        progress: Arc<ImportProgress>,
    ) -> io::Result<Self> {
        let target = CopyTarget::create(path)?.with_early_writeback();
        let open = || original.map(OriginalDirectory::open).transpose();
        Ok(Self {
            path: path.to_owned(),
            sink: GuardedSink { target, check_space, progress, unchecked_bytes: 0, has_reflinks: false },
            codec: None,
            read_back: CopySource::open(path)?.trusting_stamps(),
            local: open()?.zip(open()?),
            is_finished: false,
        })
    }

    /// Handles one packet of the client. Returns a summary if that completes a pass.
    pub fn apply(&mut self, packet: &ImportPacket) -> io::Result<Option<PassSummary>> {
        self.is_finished = false;
        let (sent, is_comparable) = match packet.message()? {
            None if self.local.is_none() => return self.apply_frames(packet).map(|()| None),
            Some(ImportMessage::Sent(sent)) if self.local.is_none() => (sent, true),
            Some(ImportMessage::Start(pass)) => self.copy_locally(pass)?,
            _ => return Err(malformed()),
        };
        self.codec = None;
        if sent.pass != ImportPass::Copy {
            self.flush_and_verify(is_comparable.then_some(sent.digest))?;
        }
        self.is_finished = sent.pass == ImportPass::Last;
        Ok(Some(sent.summary))
    }

    /// Whether the copy is durable and equal to the source after its last pass.
    pub fn is_finished(&self) -> bool {
        self.is_finished
    }

    fn apply_frames(&mut self, packet: &ImportPacket) -> io::Result<()> {
        let mut codec = self.codec.take().map_or_else(FrameCodec::new, Ok)?;
        packet.visit_frames(&mut |encoded| {
            let frame = codec.decode(encoded).map_err(|_| malformed())?;
            let path = frame.path.clone();
            self.sink.send(frame).map_err(|error| {
                io::Error::new(error.kind(), format!("failed to write {}: {error}", display_path(&path)))
            })
        })?;
        self.codec = Some(codec);
        Ok(())
    }

    /// Also returns whether the copy must have the digest. Pods can write between a reflink and the hashing.
    fn copy_locally(&mut self, pass: ImportPass) -> io::Result<(SentPass, bool)> {
        let (copied, hashed) = self.local.as_mut().ok_or_else(malformed)?;
        let progress = self.sink.progress.clone();
        let mut sent = copied.send(pass, &mut self.sink, &progress)?;
        if !self.sink.has_reflinks {
            copied.check_stopped(&sent, &progress)?;
        } else if pass != ImportPass::Copy {
            sent.digest = hashed.send(pass, &mut Discard, &progress)?.digest;
        }
        Ok((sent, !self.sink.has_reflinks || pass == ImportPass::Last))
    }

    fn flush_and_verify(&mut self, expected: Option<TreeDigest>) -> io::Result<()> {
        let progress = self.sink.progress.clone();
        let (target, read_back) = (&mut self.sink.target, &mut self.read_back);
        // One waits for the disk while the other hashes.
        thread::scope(|scope| -> io::Result<()> {
            let flush = thread::Builder::new().spawn_scoped(scope, || target.sync())?;
            read_back.pass(&mut Discard, &|| progress.step())?;
            flush.join().unwrap_or_else(|_| Err(io::Error::other("the flush panicked")))
        })?;
        let Some(expected) = expected.filter(|expected| *expected != self.read_back.digest()) else { return Ok(()) };
        // Two passes within one tick of the file system's clock can leave a file with the same stamp.
        self.read_back = CopySource::open(&self.path)?.trusting_stamps();
        self.read_back.pass(&mut Discard, &|| progress.step())?;
        if self.read_back.digest() == expected {
            return Ok(());
        }
        Err(io::Error::other(
            "the copy differs from the source; a process may still write to the volume, or the two file systems may \
             differ in their support for timestamps or extended attributes",
        ))
    }
}

impl FrameSink for GuardedSink {
    fn send(&mut self, frame: CopyFrame) -> io::Result<()> {
        if self.progress.step() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the copy was cancelled"));
        }
        // The label and the quota belong to the root's inode.
        if frame.path.is_empty() && !matches!(frame.edit, Edit::Directory | Edit::Attributes(_)) {
            return Err(malformed());
        }
        let bytes = frame.data_bytes() as u64;
        self.progress.add_bytes(bytes);
        self.unchecked_bytes += bytes + FRAME_COST_BYTES;
        if self.unchecked_bytes >= SPACE_INTERVAL_BYTES {
            self.unchecked_bytes = 0;
            (self.check_space)()?;
        }
        LimitedTarget { target: &mut self.target, spare_bytes: &self.check_space }.send(frame)
    }

    fn reflink(&mut self, path: &[u8], source: &File) -> io::Result<bool> {
        let mut target = LimitedTarget { target: &mut self.target, spare_bytes: &self.check_space };
        let is_shared = target.reflink(path, source)?;
        self.has_reflinks |= is_shared;
        Ok(is_shared)
    }
}

//! Imports on a real file system, from a real sender and from a directory.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::packet::{ImportMessage, ImportPacket, ImportPass, ImportProgress, PassSummary};
use super::sender::{OriginalDirectory, serve};
use super::staged::StagedImport;
use crate::frame::{CopyFrame, Discard, Edit, FrameCodec};

struct Rig {
    _top: tempfile::TempDir,
    from: PathBuf,
    to: PathBuf,
    sender: Option<UnixStream>,
    staged: StagedImport,
}

impl Rig {
    fn new(is_local: bool, has_space: bool) -> Self {
        let top = tempfile::tempdir().unwrap();
        let (from, to) = (top.path().join("from"), top.path().join("to"));
        fs::create_dir(&from).unwrap();
        fs::create_dir(&to).unwrap();
        let noise = (0..700_000_u64).flat_map(|index| index.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
        fs::write(from.join("large"), noise.collect::<Vec<u8>>()).unwrap();
        fs::hard_link(from.join("large"), from.join("link")).unwrap();
        fs::write(from.join("small"), "one").unwrap();
        let sender = (!is_local).then(|| {
            let (near, far) = UnixStream::pair().unwrap();
            let (directory, input) = (from.clone(), far.try_clone().unwrap());
            std::thread::spawn(move || serve(&directory, Box::new(input), Box::new(far)));
            near
        });
        let space = move || if has_space { Ok(u64::MAX) } else { Err(io::Error::from(io::ErrorKind::StorageFull)) };
        let original = is_local.then_some(from.as_path());
        let staged = StagedImport::create(&to, original, Box::new(space), Arc::default()).unwrap();
        Self { _top: top, from, to, sender, staged }
    }

    fn run(&mut self, pass: ImportPass) -> io::Result<PassSummary> {
        let start = ImportPacket::of(&ImportMessage::Start(pass))?;
        let Some(sender) = &mut self.sender else { return Ok(self.staged.apply(&start)?.unwrap()) };
        sender.write_all(start.as_bytes())?;
        loop {
            let packet = ImportPacket::read(sender)?;
            match packet.message()? {
                Some(ImportMessage::Hello { .. } | ImportMessage::Heartbeat { .. }) => {}
                Some(ImportMessage::Failed(reason)) => return Err(io::Error::other(reason)),
                _ => {
                    if let Some(summary) = self.staged.apply(&packet)? {
                        return Ok(summary);
                    }
                }
            }
        }
    }
}

#[test]
fn import_finishes_with_only_the_changes() {
    for is_local in [false, true] {
        let mut rig = Rig::new(is_local, true);
        rig.run(ImportPass::Copy).unwrap();
        rig.run(ImportPass::Verify).unwrap();
        assert!(!rig.staged.is_finished());
        fs::write(rig.from.join("small"), "two").unwrap();
        let original = crate::digest(&rig.from, &|| false).unwrap();
        assert!(rig.run(ImportPass::Last).unwrap().sent_bytes <= 3);
        assert!(rig.staged.is_finished());
        assert_eq!([&rig.from, &rig.to].map(|path| crate::digest(path, &|| false).unwrap()), [original; 2]);
    }
}

#[test]
fn import_keeps_the_stamp_of_an_unchanged_hard_link() {
    let mut rig = Rig::new(false, true);
    let [before, after] = [ImportPass::Verify, ImportPass::Last].map(|pass| {
        rig.run(pass).unwrap();
        let found = fs::metadata(rig.to.join("link")).unwrap();
        (found.ctime(), found.ctime_nsec())
    });
    assert_eq!(before, after);
}

#[test]
fn import_detects_a_damaged_copy_and_a_replaced_source() {
    let damage: fn(&Rig) = |rig| fs::write(rig.to.join("small"), "damaged").unwrap();
    let replace: fn(&Rig) = |rig| {
        fs::rename(&rig.from, rig.from.with_extension("old")).unwrap();
        fs::create_dir(&rig.from).unwrap();
    };
    for (fault, expected) in [(damage, "the copy differs"), (replace, "was replaced or unmounted")] {
        let mut rig = Rig::new(false, true);
        rig.run(ImportPass::Verify).unwrap();
        fault(&rig);
        let error = rig.run(ImportPass::Last).unwrap_err().to_string();
        assert!(error.contains(expected) && !rig.staged.is_finished(), "{error}");
    }
}

#[test]
fn import_detects_a_writer_during_the_last_pass() {
    let (rig, progress) = (Rig::new(true, true), ImportProgress::default());
    let mut original = OriginalDirectory::open(&rig.from).unwrap();
    let sent = original.send(ImportPass::Last, &mut Discard, &progress).unwrap();
    fs::write(rig.from.join("small"), "two").unwrap();
    assert!(original.check_stopped(&sent, &progress).unwrap_err().to_string().contains("still writes"));
}

#[test]
fn import_stops_at_a_full_disk() {
    assert_eq!(Rig::new(false, false).run(ImportPass::Copy).unwrap_err().kind(), io::ErrorKind::StorageFull);
}

#[test]
fn import_rejects_malformed_packets() {
    let frame = |path: &'static str, edit| {
        let mut packet = ImportPacket::for_frames();
        packet.push_frame(&FrameCodec::new().unwrap().encode(&CopyFrame { path: Bytes::from(path), edit }).unwrap());
        packet.as_bytes().to_vec()
    };
    let mut rig = Rig::new(false, true);
    for bytes in [
        b"sh: not found".to_vec(),
        vec![0, 255, 255, 255, 255],
        vec![0, 0, 0, 0, 4, 0, 0, 0, 9],
        vec![0, 0, 0, 0, 5, 0, 0, 0, 1, 7],
        vec![1, 0, 0, 0, 1, 0xc1],
        frame("", Edit::Remove),
        frame("../outside", Edit::Directory),
    ] {
        let applied = ImportPacket::read(&mut bytes.as_slice()).and_then(|packet| rig.staged.apply(&packet));
        assert_eq!(applied.unwrap_err().kind(), io::ErrorKind::InvalidData, "{bytes:?}");
    }
}

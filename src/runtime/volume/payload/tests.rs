//! Versions of a volume, as containers see and attack them.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};

use super::*;
use crate::volume::PayloadFile;

struct Bed {
    at: tempfile::TempDir,
    volume: Directory,
}

impl Bed {
    fn new() -> Self {
        let at = tempfile::tempdir().unwrap();
        fs::create_dir_all(at.path().join("volume")).unwrap();
        fs::create_dir_all(at.path().join("outside/deep")).unwrap();
        fs::write(at.path().join("outside/deep/file"), "kept").unwrap();
        let volume = Directory::open(&at.path().join("volume")).unwrap();
        Self { at, volume }
    }

    fn write(&self, files: &[(&str, &str)], group: Option<u32>) -> io::Result<()> {
        let file = |text: &str| PayloadFile { bytes: text.into(), mode: 0o400, owner: None };
        let files: Payload = files.iter().map(|(name, text)| ((*name).to_owned(), file(text))).collect();
        let mount_points = ["other/here".to_owned()].into();
        write(&self.volume, &VolumeContent { files: &files, mount_points: &mount_points, group })
    }

    fn content(&self) -> std::path::PathBuf {
        self.at.path().join("volume").join(CONTENT)
    }

    /// Names and texts as a container sees them; `/` for directories of the node's own.
    fn seen(&self) -> Vec<String> {
        let mut out = Vec::new();
        for entry in fs::read_dir(self.content()).unwrap().map(Result::unwrap) {
            let name = entry.file_name().into_string().unwrap();
            if entry.file_type().unwrap().is_dir() {
                out.extend((!name.starts_with("..")).then(|| format!("{name}/")));
            } else if name != DATA {
                let text = fs::read_to_string(entry.path()).or_else(|_| fs::read_to_string(entry.path().join("b")));
                out.push(format!("{name}={}", text.unwrap()));
            }
        }
        out.sort();
        out
    }
}

#[test]
fn a_volume_holds_what_was_written_last() {
    let bed = Bed::new();
    bed.write(&[("a", "1"), ("d/b", "2")], None).unwrap();
    assert_eq!(bed.seen(), ["a=1", "d=2", "other/"]);
    let first = fs::read_link(bed.content().join(DATA)).unwrap();
    bed.write(&[("a", "1"), ("d/b", "2")], None).unwrap();
    assert_eq!(fs::read_link(bed.content().join(DATA)).unwrap(), first, "nothing to do");
    bed.write(&[("c", "3"), ("other", "hidden")], None).unwrap();
    assert_eq!(bed.seen(), ["c=3", "other/"]);
    bed.write(&[("a", "1"), ("d/b", "2")], None).unwrap();
    assert_ne!(fs::read_link(bed.content().join(DATA)).unwrap(), first, "a name is used once");
    for name in ["../x", "/x", "..data", "a/../../x"] {
        bed.write(&[(name, "x")], None).unwrap_err();
    }
    assert_eq!(bed.seen(), ["a=1", "d=2", "other/"], "what cannot be written changes nothing");
}

#[test]
fn a_reader_of_one_version_reads_it_to_its_end() {
    let bed = Bed::new();
    bed.write(&[("a", "1"), ("b", "1")], None).unwrap();
    let reader = Directory::open(&bed.content().join(DATA)).unwrap();
    bed.write(&[("a", "2")], None).unwrap();
    assert_eq!(reader.names().unwrap().len(), 2);
    assert_eq!(reader.read("b", 9).unwrap(), Some(b"1".to_vec()));
    let versions = fs::read_dir(bed.content()).unwrap().filter(|entry| {
        let entry = entry.as_ref().unwrap();
        entry.file_type().unwrap().is_dir() && is_internal(&entry.file_name())
    });
    assert_eq!(versions.count(), 1, "and nobody else sees it");
}

#[test]
fn groups_may_read_and_search_but_not_write() {
    let bed = Bed::new();
    let mode = |path: &str| fs::metadata(bed.content().join(path)).unwrap().mode() & 0o7777;
    bed.write(&[("d/b", "1")], None).unwrap();
    assert_eq!([mode(""), mode("d"), mode("d/b")], [0o755, 0o755, 0o400]);
    let group = nix::unistd::getgid().as_raw();
    bed.write(&[("d/b", "1")], Some(group)).unwrap();
    assert_eq!([mode(""), mode("d"), mode("d/b")], [0o2755, 0o2755, 0o440]);
    assert_eq!(fs::metadata(bed.content().join("d/b")).unwrap().gid(), group);
}

#[test]
fn whatever_is_planted_in_a_volume_the_next_version_is_right_and_nothing_outside_changes() {
    let plants: [(&str, &dyn Fn(&Path, &Path)); 9] = [
        ("..data leads away", &|content, outside| link(&content.join(DATA), outside)),
        ("..data leads up", &|content, _| link(&content.join(DATA), Path::new("../../outside"))),
        ("..data is here", &|content, _| link(&content.join(DATA), Path::new("."))),
        ("..data leads to a link", &|content, outside| {
            link(&content.join("..more"), outside);
            link(&content.join(DATA), Path::new("..more"));
        }),
        ("..data is a directory", &|content, _| {
            fs::remove_file(content.join(DATA)).unwrap();
            fs::create_dir_all(content.join(DATA).join("x/y")).unwrap();
        }),
        ("the next version leads away", &|content, outside| {
            (2..9).for_each(|next| link(&content.join(format!("..{next}")), outside));
        }),
        ("the next link is there", &|content, outside| link(&content.join(DATA_NEXT), outside)),
        ("a file never ends", &|content, _| link(&content.join("a"), Path::new("/dev/zero"))),
        ("a file is a pipe", &|content, _| {
            fs::remove_file(content.join("a")).unwrap();
            nix::unistd::mkfifo(&content.join("a"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        }),
    ];
    for (what, plant) in plants {
        let bed = Bed::new();
        let outside = bed.at.path().join("outside");
        bed.write(&[("a", "1")], None).unwrap();
        plant(&bed.content(), &outside);
        // A version that cannot be made is not; the one after it is.
        let tries = (0..9).position(|_| bed.write(&[("a", "2")], None).is_ok());
        assert!(tries.is_some(), "{what}");
        assert_eq!(bed.seen(), ["a=2", "other/"], "{what}");
        assert_eq!(fs::read_to_string(outside.join("deep/file")).unwrap(), "kept", "{what}");
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 1, "{what}");
    }
}

fn link(at: &Path, target: &Path) {
    let _ = fs::remove_file(at);
    symlink(target, at).unwrap();
}

//! Extractions that are interrupted and continued.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::rig::{Rig, digest, fill};
use crate::directory::DirectoryStore;
use crate::metadata::path_in;
use crate::source::ByteMeter;
use crate::volume::VolumeRepository;

#[test]
fn interrupted_restore_of_a_deep_tree_with_links_is_continued() {
    let rig = Rig::new();
    let data = rig.path("data");
    fill(&data);
    let mut deepest = File::open(&data).unwrap();
    for _ in 0..300 {
        let path = path_in(&deepest, "a-directory-beyond-path-max".as_ref());
        fs::create_dir(&path).unwrap();
        deepest = File::open(path).unwrap();
    }
    let linked = ["dir.txt", "fifo", "outside"];
    for name in linked {
        fs::hard_link(data.join(name), path_in(&deepest, name.as_ref())).unwrap();
    }
    let backup = rig.back_up(&["data"]).unwrap();
    let store = Arc::new(DirectoryStore(rig.path("repo")));
    let volume = VolumeRepository::new(store, "data", &rig.repository.volume_key("data")).unwrap();
    let restored = rig.path("restored");
    fs::create_dir(&restored).unwrap();
    let restore = |steps: usize| {
        let done = AtomicUsize::new(0);
        let meter: ByteMeter = Arc::new(move |_| {
            if done.fetch_add(1, Ordering::Relaxed) < steps { Ok(()) } else { Err(io::Error::other("cancelled")) }
        });
        volume.restore(&backup.volumes[0].content, &restored, &meter)
    };
    for steps in [100, 302, 310] {
        restore(steps).unwrap_err();
    }
    restore(usize::MAX).unwrap();
    assert_eq!(digest(&restored), digest(&data));

    // As after a power cut: a file has its size, but not its content.
    let sparse = File::options().write(true).open(restored.join("sparse")).unwrap();
    sparse.write_all_at(b"torn", 1 << 20).unwrap();
    restore(usize::MAX).unwrap();
    assert_eq!(digest(&restored), digest(&data));
    assert_eq!(sparse.metadata().unwrap().nlink(), 1, "the file was not continued");
    assert_eq!(linked.map(|name| fs::symlink_metadata(restored.join(name)).unwrap().nlink()), [2; 3]);
}

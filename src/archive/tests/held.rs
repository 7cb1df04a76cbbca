//! A repository of automatic copies, through the connection to its holder.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::rig::Rig;
use crate::directory::DirectoryStore;
use crate::{BackupRepository, Error, GeneratedKey, expired_copies};

fn write(rig: &Rig, volume: &str, rows: &str) {
    fs::create_dir_all(rig.path(volume)).unwrap();
    fs::write(rig.path(volume).join("rows"), rows).unwrap();
}

#[test]
fn copy_that_lacks_a_pack_is_found_and_replaced() {
    let rig = Rig::held(&GeneratedKey::derive("identity"), Arc::default());
    write(&rig, "a", "first");
    write(&rig, "b", "second");
    rig.back_up(&["a", "b"]).unwrap();
    assert_eq!(rig.repository.find_damaged().unwrap(), BTreeSet::new());
    let (pack, _) = rig.files("volumes/a/data").pop().unwrap();
    fs::remove_file(rig.path("repo").join(pack)).unwrap();
    let damaged = rig.repository.find_damaged().unwrap();
    assert_eq!(damaged, BTreeSet::from(["a".to_owned()]));
    rig.repository.prune(|backups| expired_copies(backups, &damaged, true)).unwrap();
    assert!(!rig.path("repo/volumes/a").exists());
    let restored = rig.restore(&rig.back_up(&["a"]).unwrap(), "restored").unwrap();
    assert_eq!(fs::read_to_string(restored.join("rows")).unwrap(), "first");
    assert_eq!(rig.problems(), [""; 0]);
}

#[test]
fn full_holder_keeps_the_last_version_and_only_its_passphrase_opens_it() {
    let (key, is_full) = (GeneratedKey::derive("identity"), Arc::new(AtomicBool::new(false)));
    let rig = Rig::held(&key, is_full.clone());
    write(&rig, "a", "first");
    let backup = rig.back_up(&["a"]).unwrap();
    is_full.store(true, Ordering::Relaxed);
    write(&rig, "a", "changed");
    assert!(matches!(rig.back_up(&["a"]), Err(Error::Io(error)) if error.kind() == io::ErrorKind::StorageFull));
    assert_eq!(fs::read_to_string(rig.restore(&backup, "restored").unwrap().join("rows")).unwrap(), "first");
    let open = |phrase| BackupRepository::open_in(Arc::new(DirectoryStore(rig.path("repo"))), "repo", phrase, false);
    assert_eq!(open(key.passphrase()).unwrap().list().unwrap().backups, [backup]);
    assert!(matches!(open("identity"), Err(Error::WrongPassphrase(_))));
}

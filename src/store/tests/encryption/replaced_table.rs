//! Key rotations that overlap the replacement of the state's table.

use std::path::Path;
use std::sync::Arc;

use rand::SeedableRng as _;

use super::{PASSWORD, SECRETS, secret};
use crate::Error;
use crate::encryption::Keyring;
use crate::mvcc::{Mvcc, StateHead};
use crate::persisted::{IncomingState, StateFiles, StateHome, StateTable};
use crate::tests::simulated;
use crate::tests::table::home;
use shoal_model::{ObjectKey, Revision};
use shoal_world::disk::sim::{Faults, SimDisk};
use shoal_world::entropy::Rng;

fn open(disk: &SimDisk) -> (StateFiles, Arc<Keyring>) {
    let world = simulated(disk, 1);
    world.disk.create_dir_all(Path::new("/data")).unwrap();
    let keys = Arc::new(Keyring::open(Path::new("/data/keys"), false, &world).unwrap());
    let home = StateHome { keys: Some(keys.clone()), ..Arc::into_inner(home(world.disk.clone(), 0)).unwrap() };
    (StateFiles::open(Arc::new(home), Some(1)).unwrap(), keys)
}

/// Writes a checkpoint with the Secret of [`secret_key`] at revision 1.
fn write_secret(files: &mut StateFiles) -> Arc<StateTable> {
    let mut state = Mvcc::default();
    state.apply(&secret("a"), Revision(1)).unwrap();
    files.write(&state.checkpoint()).unwrap()
}

fn secret_key() -> ObjectKey {
    ObjectKey::new(SECRETS, "default", "a")
}

#[test]
fn key_rotation_leaves_a_view_of_a_rewritten_table_readable() {
    let (mut files, keys) = open(&SimDisk::new(1));
    let view = write_secret(&mut files).view();
    let encrypted_before = keys.encrypt(&secret_key(), PASSWORD).unwrap();
    let copy = files.rewrite(&|| false).unwrap().unwrap();
    keys.begin_rotation().unwrap();
    files.encrypt_again().unwrap();
    keys.end_rotation().unwrap();
    assert_eq!(keys.decrypt(&secret_key(), &encrypted_before), None, "the old key is destroyed");
    for view in [view, copy.view()] {
        assert!(view.record(&secret_key(), Revision(1)).unwrap().value.ends_with(PASSWORD));
    }
}

#[test]
fn key_rotation_leaves_a_compacted_version_readable_in_a_view() {
    let (mut files, keys) = open(&SimDisk::new(1));
    let mut state = Mvcc::default();
    let mut write = |revision| {
        state.apply(&secret("a"), revision).unwrap();
        state.compact(revision);
        let checkpoint = state.checkpoint();
        let table = files.write(&checkpoint).unwrap();
        state.wrote(&checkpoint, table.clone());
        table
    };
    let view = write(Revision(1)).view();
    let table = write(Revision(2));
    assert_eq!(table.view().record(&secret_key(), Revision(1)).err(), Some(Error::Unavailable));
    keys.begin_rotation().unwrap();
    files.encrypt_again().unwrap();
    keys.end_rotation().unwrap();
    assert!(view.record(&secret_key(), Revision(1)).unwrap().value.ends_with(PASSWORD));
}

#[test]
fn key_rotation_is_rejected_while_the_table_is_unnamed() {
    let disk = SimDisk::new(1);
    let (mut files, keys) = open(&disk);
    write_secret(&mut files);
    keys.begin_rotation().unwrap();
    // The `IncomingState` is dropped here, because it would prevent the rotation too.
    let table = IncomingState::new(files.home()).unwrap().finish(&StateHead::default()).unwrap();
    disk.set_faults(Faults { sync_fails: 1.0, ..Faults::default() });
    files.install(table).unwrap_err();
    disk.set_faults(Faults::default());
    assert_eq!(files.encrypt_again().and_then(|()| keys.end_rotation()), Err(Error::Unavailable));
    drop(files);
    disk.crash(&mut Rng::seed_from_u64(1));
    let (files, _) = open(&disk);
    assert!(files.load().unwrap().0.get(&secret_key()).unwrap().value.ends_with(PASSWORD));
}

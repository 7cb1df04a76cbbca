//! Moves a store between its three locations: staged, live and set aside.
//!
//! The live store is always `DATA/store`. If that is an ordinary directory, the other two are its siblings, and a move is one
//! rename. A mount point cannot be renamed, so the other two are inside it, and a move renames each entry. The same holds
//! for a symbolic link. Repeating an interrupted move completes it.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use shoal_model::Timestamp;
use shoal_runtime::mounts;

/// The live store in the data directory.
pub const STORE: &str = "store";
/// The prefix of a store that was set aside; the time follows.
const ASIDE: &str = "store.removed-";
/// The target while the entries of a store are set aside.
const PARTLY_ASIDE: &str = "store.removed-partly";
/// The prefix of the replica that a promoted worker fills; its Raft node ID follows.
const STAGED: &str = "store.next-";
/// The file that identifies a store. It leaves first and arrives last, so a node never recognizes an incomplete store.
const IDENTITY: &str = "replica";
/// The entries that move. Others, such as `lost+found` or an administrator's files, stay.
const ENTRIES: [&str; 6] = [IDENTITY, "log", "log.synced", "state", "events", "encrypted"];
/// The prefix of the log's reserve segments. They hold no data, and a store allocates them again.
const RESERVE: &str = "log.reserve-";

/// The directory in which a promoted worker fills the replica `raft_id`. It is on the store's disk.
///
/// # Errors
/// If the data directory cannot be read.
pub fn staged(data: &Path, raft_id: u64) -> io::Result<PathBuf> {
    let store = data.join(STORE);
    let parent = if is_separate(&store)? { store.as_path() } else { data };
    Ok(parent.join(format!("{STAGED}{raft_id}")))
}

/// Removes all staged replicas.
///
/// # Errors
/// If the file system refuses.
pub fn remove_staged(data: &Path) -> io::Result<()> {
    find(data, STAGED)?.iter().try_for_each(|path| remove(path))
}

/// Removes the store that was set aside.
pub fn remove_aside(data: &Path) -> io::Result<()> {
    find(data, ASIDE)?.iter().try_for_each(|path| remove(path))
}

/// Sets the live store aside, and removes the store that was set aside before. Does nothing without a live store.
///
/// # Errors
/// If the file system refuses. The next call completes the move.
pub fn put_aside(data: &Path, now: Timestamp) -> io::Result<()> {
    let store = data.join(STORE);
    let partial = store.join(PARTLY_ASIDE);
    if !ENTRIES.iter().any(|name| store.join(name).exists()) && !partial.try_exists()? {
        return Ok(());
    }
    find(data, ASIDE)?.iter().filter(|old| **old != partial).try_for_each(|old| remove(old))?;
    remove_reserve(&store)?;
    let source = if is_separate(&store)? {
        create_directory(&partial)?;
        ENTRIES.iter().try_for_each(|name| move_entry(name, &store, &partial))?;
        partial
    } else {
        store
    };
    let target = source.with_file_name(format!("{ASIDE}{}", now.rfc3339().replace(':', "")));
    rename(&source, &target)?;
    tracing::warn!(kept_in = %target.display(), "moved the old store aside");
    Ok(())
}

/// Makes the staged replica `raft_id` the live store, if it exists and there is no live store.
pub fn install_staged(data: &Path, raft_id: u64) -> io::Result<()> {
    let store = data.join(STORE);
    if store.join(IDENTITY).try_exists()? {
        return Ok(());
    }
    let staged = staged(data, raft_id)?;
    if !staged.try_exists()? {
        // Release 0.2.0 staged it beside a mount point. It has acknowledged log entries, so it must not be dropped.
        let outside = data.join(format!("{STAGED}{raft_id}"));
        if !outside.try_exists()? {
            return Ok(());
        }
        let draft = store.join(format!("{STAGED}copy"));
        remove(&draft)?;
        remove_reserve(&outside)?;
        copy_tree(&outside, &draft)?;
        rename(&draft, &staged)?;
    }
    if store.try_exists()? {
        ENTRIES.iter().rev().try_for_each(|name| move_entry(name, &staged, &store))
    } else {
        rename(&staged, &store)
    }
}

fn is_separate(store: &Path) -> io::Result<bool> {
    Ok(store.is_symlink() || mounts::is_point(store)?)
}

/// The directories with `prefix`, beside the live store and inside it.
fn find(data: &Path, prefix: &str) -> io::Result<Vec<PathBuf>> {
    Ok([with_prefix(data, prefix)?, with_prefix(&data.join(STORE), prefix)?].concat())
}

fn with_prefix(directory: &Path, prefix: &str) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    if directory.try_exists()? {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(prefix) {
                found.push(entry.path());
            }
        }
    }
    Ok(found)
}

fn remove_reserve(store: &Path) -> io::Result<()> {
    with_prefix(store, RESERVE)?.iter().try_for_each(|path| remove(path))
}

fn remove(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn move_entry(name: &str, from: &Path, to: &Path) -> io::Result<()> {
    if !from.join(name).try_exists()? {
        return Ok(());
    }
    remove(&to.join(name))?;
    rename(&from.join(name), &to.join(name))
}

/// Renames durably.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(|parent| File::open(parent)?.sync_all())
}

/// Copies durably.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    if fs::symlink_metadata(from)?.is_dir() {
        create_directory(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            copy_tree(&entry.path(), &to.join(entry.file_name()))?;
        }
    } else {
        fs::copy(from, to)?;
    }
    File::open(to)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A data directory whose store is a symbolic link, which needs no privileges and is handled like a mount point.
    fn separate() -> (tempfile::TempDir, PathBuf) {
        let data = tempfile::tempdir().unwrap();
        let store = data.path().join(STORE);
        fs::create_dir_all(data.path().join("disk/lost+found")).unwrap();
        std::os::unix::fs::symlink("disk", &store).unwrap();
        (data, store)
    }

    fn fill(directory: &Path, names: &[&str], text: &str) {
        fs::create_dir_all(directory).unwrap();
        for name in names {
            fs::write(directory.join(name), text).unwrap();
        }
    }

    fn contents(directory: &Path) -> [String; 6] {
        ENTRIES.map(|name| fs::read_to_string(directory.join(name)).unwrap_or_default())
    }

    #[test]
    fn put_aside_completes_after_a_crash_at_any_entry() {
        for count in 0..=ENTRIES.len() {
            let (data, store) = separate();
            let (moved, left) = ENTRIES.split_at(count);
            fill(&store.join("store.removed-earlier"), &ENTRIES, "earlier");
            fill(&store.join(PARTLY_ASIDE), moved, "old");
            fill(&store, left, "old");
            for second in 1..=2 {
                put_aside(data.path(), Timestamp(second * 1_000_000)).unwrap();
                let kept: Vec<_> = find(data.path(), ASIDE).unwrap().iter().map(|path| contents(path)).collect();
                assert_eq!(kept, [["old"; 6]]);
                assert_eq!(contents(&store), [""; 6]);
                assert!(store.join("lost+found").exists());
            }
        }
    }

    #[test]
    fn install_staged_completes_after_a_crash_at_any_entry() {
        for count in 0..=ENTRIES.len() {
            let (data, store) = separate();
            let (left, moved) = ENTRIES.split_at(count);
            fill(&staged(data.path(), 9).unwrap(), left, "new");
            fill(&store, moved, "new");
            install_staged(data.path(), 9).unwrap();
            assert_eq!(contents(&store), ["new"; 6]);
        }
    }

    #[test]
    fn install_staged_copies_a_replica_from_another_disk() {
        let (data, store) = separate();
        fill(&data.path().join("store.next-9"), &ENTRIES, "new");
        fill(&store.join("store.next-copy"), &ENTRIES, "interrupted");
        install_staged(data.path(), 9).unwrap();
        remove_staged(data.path()).unwrap();
        assert_eq!(contents(&store), ["new"; 6]);
        assert!(find(data.path(), STAGED).unwrap().is_empty());
    }
}

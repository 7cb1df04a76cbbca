//! One contract for both tables, and what a kill or a loss of power leaves of each.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicU64, Ordering};

use rand::{RngExt as _, SeedableRng as _};

use super::*;
use shoal_world::disk::real::RealDisk;
use shoal_world::disk::sim::SimDisk;
use shoal_world::entropy::Rng;

type Rows = BTreeMap<Bytes, Bytes>;

/// Batch `nth` of an endless series: small and large values, and removals. The row "~" says its number.
fn batch(nth: u64) -> Vec<RowChange> {
    let mut rng = Rng::seed_from_u64(nth);
    let mut rows = vec![RowChange { key: "~".into(), value: Some((nth.to_string().into(), Bytes::new().into())) }];
    for key in 0..40 {
        let body = Bytes::from(vec![rng.random(); rng.random_range(0..3000)]);
        let value = rng.random_bool(0.7).then(|| (nth.to_string().into(), body.into()));
        rows.extend(rng.random_bool(0.3).then(|| RowChange { key: key.to_string().into(), value }));
    }
    rows
}

/// The rows after the first `count` batches.
fn after(count: u64) -> Rows {
    let mut rows = Rows::new();
    for RowChange { key, value } in (1..=count).flat_map(batch) {
        match value {
            Some((header, body)) => rows.insert(key, [header, body.into()].concat().into()),
            None => rows.remove(&key),
        };
    }
    rows
}

fn read(rows: &dyn TableRows) -> Result<Rows, Error> {
    let mut found = Rows::new();
    loop {
        let keys = rows.keys(found.keys().next_back().map_or(&[], |last| last), 7)?;
        if keys.is_empty() {
            return Ok(found);
        }
        for key in keys {
            found.insert(key.clone(), rows.get(&key)?.unwrap());
        }
    }
}

/// The table must be as after some batch; gives which.
fn whole(table: &dyn Table) -> u64 {
    let rows = read(table).unwrap();
    let count = rows.get(&b"~"[..]).map_or(0, |count| std::str::from_utf8(count).unwrap().parse().unwrap());
    assert!(rows == after(count), "batch {count} is not whole");
    count
}

fn keeps_the_contract(disk: &Arc<dyn Disk>, path: &Path) {
    assert!(matches!(open(disk, path, false).err(), Some(Error::Damaged(_))), "there is none yet");
    let mut table = open(disk, path, true).unwrap();
    for round in 0..3 {
        let mut views = Vec::new();
        for nth in round * 8 + 1..=round * 8 + 8 {
            table.write(batch(nth)).unwrap();
            assert_eq!((whole(&*table), table.get(b"none")), (nth, Ok(None)));
            views.push((nth, table.view()));
        }
        assert!(views.iter().all(|(nth, view)| read(&**view).unwrap() == after(*nth)), "a view has changed");
        table.close();
        table = open(disk, path, false).unwrap();
        assert_eq!(whole(&*table), round * 8 + 8);
    }
    table.close();
    assert_eq!(list(&**disk, path.parent().unwrap(), "table").unwrap(), [path]);
    remove(&**disk, path).unwrap();
    assert!(open(disk, path, false).is_err());
}

#[test]
fn both_tables_keep_the_contract() {
    let dir = tempfile::tempdir().unwrap();
    keeps_the_contract(&(Arc::new(RealDisk) as Arc<dyn Disk>), &dir.path().join("1.table"));
    let disk = SimDisk::new(1).boot();
    disk.create_dir_all(Path::new("/state")).unwrap();
    keeps_the_contract(&disk, Path::new("/state/1.table"));
}

#[test]
fn a_loss_of_power_at_any_write_leaves_the_model_at_the_last_batch_or_the_next() {
    for seed in 0..60 {
        let (disk, path) = (SimDisk::new(seed), Path::new("/state/1.table"));
        let table = open(&disk.boot(), path, true).unwrap();
        table.write(batch(1)).unwrap();
        disk.lose_power_after(seed % 20);
        let reported = (2..).take_while(|nth| table.write(batch(*nth)).is_ok()).last().unwrap_or(1);
        disk.crash(&mut Rng::seed_from_u64(seed));
        assert!((reported..=reported + 1).contains(&whole(&*open(&disk.boot(), path, false).unwrap())));
    }
}

/// Every file below `dir` with its inode and length.
fn files(dir: &Path) -> io::Result<BTreeMap<PathBuf, (u64, u64)>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let (path, facts) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?)))?;
        if facts.is_dir() {
            found.extend(files(&path)?);
        } else {
            found.insert(path, (facts.ino(), facts.len()));
        }
    }
    Ok(found)
}

/// Copies the directory as a kill would leave it, at a moment at which nothing in it changes for as long as that takes.
fn copy_at_one_moment(from: &Path, to: &Path) -> io::Result<bool> {
    let before = files(from)?;
    for file in before.keys() {
        let target = to.join(file.strip_prefix(from).unwrap());
        fs::create_dir_all(target.parent().unwrap())?;
        fs::copy(file, target)?;
    }
    Ok(files(from)? == before)
}

#[test]
fn fjall_is_whole_in_copies_of_its_directory_that_are_made_while_it_writes_and_merges() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::new(RealDisk) as Arc<dyn Disk>);
    let path = dir.path().join("1.table");
    // Opened again, its empty journal is no longer 64 MiB to copy.
    open(&disk, &path, true).unwrap().write(batch(1)).unwrap();
    let (table, reported, mut copies) = (open(&disk, &path, false).unwrap(), AtomicU64::new(1), Vec::new());
    let mut rng = Rng::seed_from_u64(1);
    while copies.len() < 25 {
        std::thread::scope(|scope| {
            let least = reported.load(Ordering::SeqCst);
            let (table, reported) = (&table, &reported);
            scope.spawn(move || {
                table.write(batch(least + 1)).map(|()| reported.store(least + 1, Ordering::SeqCst)).unwrap()
            });
            std::thread::sleep(std::time::Duration::from_micros(rng.random_range(0..8000)));
            let (copy, least) = (tempfile::tempdir().unwrap(), reported.load(Ordering::SeqCst));
            copies.extend(copy_at_one_moment(&path, copy.path()).unwrap_or(false).then_some((copy, least)));
        });
    }
    for (copy, least) in copies {
        let table = open(&disk, copy.path(), false).unwrap();
        let count = whole(&*table);
        assert!((least..=least + 1).contains(&count), "{count} where {least} was reported");
        table.write(batch(count + 1)).unwrap();
        assert_eq!(whole(&*table), count + 1);
    }
}

#[test]
fn a_byte_that_changes_in_the_rows_of_fjall_is_an_error_or_of_no_account() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::new(RealDisk) as Arc<dyn Disk>);
    let path = dir.path().join("1.table");
    open(&disk, &path, true).unwrap().write(batch(1)).unwrap();
    assert_eq!(whole(&*open(&disk, &path, false).unwrap()), 1);
    let (mut rng, mut refused) = (Rng::seed_from_u64(1), 0);
    let of_rows = |file: &PathBuf| ["1/tables", "1/blobs"].iter().any(|dir| file.parent().unwrap().ends_with(dir));
    for file in files(&path).unwrap().into_keys().filter(of_rows) {
        for _ in 0..20 {
            let copy = tempfile::tempdir().unwrap();
            assert!(copy_at_one_moment(&path, copy.path()).unwrap());
            let mut bytes = fs::read(&file).unwrap();
            let at = rng.random_range(0..bytes.len());
            bytes[at] ^= 1;
            fs::write(copy.path().join(file.strip_prefix(&path).unwrap()), bytes).unwrap();
            match open(&disk, copy.path(), false).and_then(|table| read(&*table)) {
                Ok(rows) => assert!(rows == after(1), "byte {at} of {}", file.display()),
                Err(error) => refused += usize::from(matches!(error, Error::Damaged(_))),
            }
        }
    }
    assert!(refused >= 30, "{refused}");
}

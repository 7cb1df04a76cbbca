//! Tests of the log on a disk that loses power.

use rand::SeedableRng;

use super::*;
use crate::log::frame::EntryId;
use shoal_world::disk::sim::{Faults, SimDisk};
use shoal_world::entropy::Rng;

const DIR: &str = "/log";
const SIZE: LogSize = LogSize { segment_bytes: 8 * 1024, reserve_segments: 3 };

fn open(disk: &SimDisk) -> Result<Log, Error> {
    let mut log = Log::open(disk.boot(), Path::new(DIR), SIZE, 42)?;
    log.resize_reserve(u64::MAX);
    Ok(log)
}

fn record(kind: RecordKind, index: u64, payload: &'static [u8]) -> LogRecord {
    LogRecord { kind, place: EntryId { index, term: 1, leader: 1 }, payload: Bytes::from_static(payload) }
}

fn entry(index: u64) -> LogRecord {
    let payload = vec![u8::try_from(index % 251).unwrap(); 700].into();
    LogRecord { payload, ..record(RecordKind::Entry, index, b"") }
}

/// What the caller of the log knows across its lives.
#[derive(Default)]
struct Known {
    /// Entries below it were acknowledged.
    acked: u64,
    /// Entries below it may be purged.
    purged: u64,
}

/// Writes until the power goes or `count` is reached.
fn work(log: &mut Log, known: &mut Known, count: u64) {
    let next = log.index().lock().last().map_or(0, |last| last.index + 1);
    assert!(next >= known.acked, "acknowledged up to {}, found up to {next}", known.acked);
    let mut next = next;
    while next < count {
        let size = 1 + next % 3;
        let unit: Vec<_> = (next..next + size).map(entry).collect();
        if log.append(&unit, next).is_err() {
            return;
        }
        next += size;
        known.acked = next;
        if next % 7 == 0 {
            known.purged = next.saturating_sub(9).max(known.purged).max(1);
            if log
                .append(&[record(RecordKind::Purge, known.purged - 1, b"p"), record(RecordKind::Vote, 0, b"v")], next)
                .is_err()
            {
                return;
            }
            let _ = log.trim();
        }
    }
}

fn contents(disk: &SimDisk, log: &Log) -> Vec<u64> {
    let index = log.index();
    let index = index.lock();
    let Some((first, last)) = index.first().zip(index.last()) else { return Vec::new() };
    let slots: Vec<_> = (first..=last.index).map(|at| index.slot(at).unwrap()).collect();
    let payloads = read(&*disk.boot(), Path::new(DIR), &slots).unwrap();
    for (slot, payload) in slots.iter().zip(payloads) {
        assert_eq!(payload, entry(slot.place.index).payload);
    }
    slots.iter().map(|slot| slot.place.index).collect()
}

#[test]
fn acknowledged_entries_survive_power_loss_at_every_change() {
    let whole = SimDisk::new(0);
    work(&mut open(&whole).unwrap(), &mut Known::default(), 60);
    for at in 0..whole.changes() {
        for seed in 0..8 {
            let disk = SimDisk::new(seed);
            let mut known = Known::default();
            for life in 0..3 {
                disk.lose_power_after(at / (life + 1));
                match open(&disk) {
                    Ok(mut log) => work(&mut log, &mut known, 60),
                    Err(error) => assert!(disk.is_dead(), "cut at {at}, seed {seed}: {error}"),
                }
                disk.crash(&mut Rng::seed_from_u64(seed * 31 + life));
            }
            let mut log = open(&disk).unwrap_or_else(|error| panic!("cut at {at}, seed {seed}: {error}"));
            let found = contents(&disk, &log);
            assert!(
                (known.purged..known.acked).all(|index| found.contains(&index)),
                "cut at {at}, seed {seed}: {found:?}"
            );
            work(&mut log, &mut known, 70);
            assert_eq!(contents(&disk, &log).last(), Some(&(known.acked - 1)));
        }
    }
}

#[test]
fn damage_is_named_and_nothing_is_changed() {
    let disk = SimDisk::new(1);
    let mut log = open(&disk).unwrap();
    work(&mut log, &mut Known::default(), 6);
    let end = usize::try_from(log.offset).unwrap();
    let path = segment_path(Path::new(DIR), 1);
    for at in [3, HEADER_LEN + 2, HEADER_LEN + 100, end - 2000, end - 1] {
        disk.flip(&path, at);
        disk.kill();
        let before = disk.changes();
        let Err(Error::Damaged(text)) = open(&disk) else { panic!("damage at {at} was not seen") };
        assert!(text.contains("00000000000000000001.log"), "{text}");
        assert_eq!(disk.changes(), before, "nothing was changed");
        disk.flip(&path, at);
    }
    disk.kill();
    assert_eq!(contents(&disk, &open(&disk).unwrap()).len(), 6, "it is sound again");
}

#[test]
fn a_last_unit_that_was_synced_is_missed_and_one_that_was_not_is_cut() {
    let lost = |synced: bool, noted: bool| {
        let disk = SimDisk::new(1);
        let mut log = open(&disk).unwrap();
        log.append(&[entry(0)], 0).unwrap();
        let begin = log.offset;
        disk.set_faults(Faults { sync_fails: if synced { 0.0 } else { 1.0 }, ..Faults::default() });
        assert_eq!(log.append(&[entry(1)], 0).is_ok(), synced);
        disk.set_faults(Faults::default());
        disk.kill();
        if !noted {
            disk.boot().remove(Path::new("/log.synced")).unwrap();
        }
        // All of the unit is gone, or a part of it.
        let mut file = disk.boot().open(&segment_path(Path::new(DIR), 1), false).unwrap();
        file.write_at(begin + if synced && noted { 0 } else { 100 }, &[0; 800]).unwrap();
        open(&disk).map(|log| contents(&disk, &log))
    };
    let Err(Error::Damaged(text)) = lost(true, true) else { panic!("the loss of what was acknowledged was not seen") };
    assert!(text.contains("the segment was synced up to byte"), "{text}");
    assert_eq!(lost(false, true).unwrap(), [0], "nobody was told that it was kept");
    assert_eq!(lost(true, false).unwrap(), [0], "without the note nobody can know");
}

#[test]
fn a_failed_sync_poisons_the_log() {
    let disk = SimDisk::new(1);
    let mut log = open(&disk).unwrap();
    log.append(&[entry(0)], 0).unwrap();
    disk.set_faults(Faults { sync_fails: 1.0, ..Faults::default() });
    assert!(log.append(&[entry(1)], 0).is_err());
    disk.set_faults(Faults::default());
    assert!(log.append(&[entry(2)], 0).is_err());
    disk.crash(&mut Rng::seed_from_u64(3));
    assert_eq!(contents(&disk, &open(&disk).unwrap()), [0]);
}

#[test]
fn a_disk_that_others_fill_leaves_the_log_its_reserve() {
    let disk = SimDisk::new(1);
    drop(open(&disk).unwrap());
    disk.set_faults(Faults { capacity: disk.used(), ..Faults::default() });
    // The reserve of the life before counts, though nothing can be allocated any more.
    let mut log = open(&disk).unwrap();
    let mut next = 0;
    while log.allocate_ahead() {
        log.append(&[entry(next)], 0).unwrap();
        next += 1;
    }
    let segments = log.segments.len();
    assert_eq!(segments, 2 + SIZE.reserve_segments, "the first, the one ahead, and the reserve");
    disk.set_faults(Faults::default());
    assert!(log.allocate_ahead());
    disk.set_faults(Faults { capacity: disk.used(), ..Faults::default() });
    while log.allocate_ahead() {
        log.append(&[entry(next)], 0).unwrap();
        next += 1;
    }
    assert_eq!(log.segments.len(), segments + 1 + SIZE.reserve_segments, "it was filled up again");
}

#[test]
fn an_entry_that_has_changed_since_it_was_written_is_not_read_back() {
    let disk = SimDisk::new(3);
    let mut log = open(&disk).unwrap();
    log.append(&[entry(0), entry(1)], 0).unwrap();
    let slots: Vec<_> = (0..2).filter_map(|at| log.index().lock().slot(at)).collect();
    let boot = log.disk.clone();
    assert_eq!(read(&*boot, Path::new(DIR), &slots).unwrap().len(), 2);
    disk.flip(&segment_path(Path::new(DIR), 1), usize::try_from(slots[1].offset).unwrap() + 5);
    assert_eq!(read(&*boot, Path::new(DIR), &slots[..1]).unwrap().len(), 1);
    let error = read(&*boot, Path::new(DIR), &slots).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert!(error.to_string().contains("entry 1 has changed"), "{error}");
}

#[test]
fn zeros_ahead_of_the_log_cover_no_entry_and_lengthen_no_segment() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Arc::new(shoal_world::disk::real::RealDisk));
    let (dir, size) = (dir.path().join("log"), LogSize { segment_bytes: 400 << 10, reserve_segments: 0 });
    for life in 0..3 {
        let mut log = Log::open(disk.clone(), &dir, size, 42).unwrap();
        assert_eq!(log.index().lock().last().map_or(0, |last| last.index + 1), life * 450);
        for index in life * 450..(life + 1) * 450 {
            log.append(&[entry(index)], index).unwrap();
            assert!(log.zeroed >= log.offset);
        }
    }
    let lengths = disk.list(&dir).unwrap().into_iter().map(|path| std::fs::metadata(path).unwrap().len());
    assert_eq!(lengths.collect::<Vec<_>>(), [size.segment_bytes; 4]);
}

#[test]
fn a_missing_last_segment_is_damage() {
    let disk = SimDisk::new(1);
    let mut log = open(&disk).unwrap();
    work(&mut log, &mut Known::default(), 15);
    let last = log.header.sequence;
    assert!(log.segments.len() > 1);
    disk.kill();
    disk.boot().remove(&segment_path(Path::new(DIR), last)).unwrap();
    let Err(Error::Damaged(text)) = open(&disk) else { panic!("the missing segment was not noticed") };
    assert!(text.contains("a synced log segment is missing"), "{text}");
}

#[test]
fn the_reserve_follows_the_size_of_the_store() {
    let disk = SimDisk::new(1);
    let mut log = open(&disk).unwrap();
    for (table_segments, reserved) in [(0, 1), (2, 2), (100, 3), (1, 1)] {
        log.resize_reserve(table_segments * SIZE.segment_bytes);
        let exists = |nth: &usize| log.disk.open(Path::new(&format!("/log.reserve-{nth}")), false).is_ok();
        assert_eq!((0..8).filter(exists).count(), reserved, "{table_segments}");
    }
}

#[test]
fn a_larger_last_segment_is_used_and_survives_a_rollback() {
    let larger = LogSize { segment_bytes: 4 * SIZE.segment_bytes, reserve_segments: 0 };
    for (entries, is_full) in [(2, false), (20, false), (20, true)] {
        let disk = SimDisk::new(1);
        let mut log = Log::open(disk.boot(), Path::new(DIR), larger, 42).unwrap();
        log.append(&(0..entries).map(entry).collect::<Vec<_>>(), 0).unwrap();
        if is_full {
            log.disk.remove(Path::new("/log/spare")).unwrap();
            disk.set_faults(Faults { capacity: larger.segment_bytes + 100, ..Faults::default() });
        }
        let mut log = open(&disk).unwrap();
        log.append(&[entry(entries)], 0).unwrap();
        assert_eq!(log.tail.len().unwrap(), larger.segment_bytes);
        disk.crash(&mut Rng::seed_from_u64(1));
        let rolled_back = Log::open(disk.boot(), Path::new(DIR), larger, 42).unwrap();
        assert_eq!(contents(&disk, &rolled_back), (0..=entries).collect::<Vec<_>>());
    }
}

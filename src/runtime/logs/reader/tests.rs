//! Reading what a writer wrote, with every option, over rotation.

use super::*;
use crate::logs::cri::Stream;
use crate::logs::writer::{LogWriter, Rotation};

const ROTATION: Rotation = Rotation { file_bytes: 1 << 10, files: 3 };

fn write(writer: &mut LogWriter, range: std::ops::Range<i64>) {
    for n in range {
        writer.write(Timestamp(n * 1_000_000), Stream::Stdout, format!("line {n}\n").as_bytes()).unwrap();
    }
}

async fn read(path: &Path, options: ReadOptions) -> String {
    let chunks: Vec<_> = LogFiles.read(path, &options).unwrap().collect().await;
    chunks.into_iter().map(|chunk| String::from_utf8(chunk.unwrap().to_vec()).unwrap()).collect()
}

fn lines(range: std::ops::Range<i64>) -> String {
    range.map(|n| format!("line {n}\n")).collect()
}

#[tokio::test]
async fn options_choose_lines_across_rotated_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("c/0.log");
    write(&mut LogWriter::open(&path, ROTATION).unwrap(), 0..100);
    assert!(aged(&path, 1).exists() && aged(&path, 2).exists() && !aged(&path, 3).exists());
    let default = ReadOptions::default;

    let all = read(&path, default()).await;
    let first = all.lines().next().unwrap().trim_start_matches("line ").parse::<i64>().unwrap();
    assert!(first > 30 && first < 60, "the oldest file is gone, the rest is there: {first}");
    assert_eq!(all, lines(first..100));
    assert_eq!(read(&path, ReadOptions { tail_lines: Some(1), ..default() }).await, lines(99..100));
    assert_eq!(read(&path, ReadOptions { tail_lines: Some(30), ..default() }).await, lines(70..100));
    assert_eq!(read(&path, ReadOptions { tail_lines: Some(0), ..default() }).await, "");
    assert_eq!(read(&path, ReadOptions { tail_lines: Some(999), ..default() }).await, all);
    assert_eq!(read(&path, ReadOptions { since: Some(Timestamp(95_000_000)), ..default() }).await, lines(95..100));
    assert_eq!(
        read(&path, ReadOptions { limit_bytes: Some(11), tail_lines: Some(2), ..default() }).await,
        "line 98\nlin"
    );
    let stamped = read(&path, ReadOptions { timestamps: true, tail_lines: Some(1), ..default() }).await;
    assert_eq!(stamped, "1970-01-01T00:01:39.000000000Z line 99\n");
}

#[tokio::test]
async fn tail_excludes_lines_written_during_the_read() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    let mut writer = LogWriter::open(&path, ROTATION).unwrap();
    write(&mut writer, 0..5);
    let tail = LogFiles.read(&path, &ReadOptions { tail_lines: Some(2), ..ReadOptions::default() }).unwrap();
    write(&mut writer, 5..6);
    let chunks: Vec<Bytes> = tail.map(Result::unwrap).collect().await;
    assert_eq!(chunks.concat(), lines(3..5).as_bytes());
}

#[tokio::test]
async fn a_follower_misses_nothing_over_rotation_and_ends_with_the_writer() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    let mut writer = LogWriter::open(&path, Rotation { file_bytes: 1 << 10, files: 100 }).unwrap();
    write(&mut writer, 0..5);
    let follower = tokio::spawn({
        let path = path.clone();
        async move { read(&path, ReadOptions { follow: true, ..ReadOptions::default() }).await }
    });
    for n in 0..20 {
        tokio::time::sleep(Duration::from_millis(20)).await;
        write(&mut writer, 5 + n * 20..25 + n * 20);
    }
    writer.write(Timestamp(0), Stream::Stderr, b"no newline").unwrap();
    assert!(!follower.is_finished(), "the writer is still there");
    writer.finish(Timestamp(0)).unwrap();
    drop(writer);
    let text = tokio::time::timeout(Duration::from_secs(10), follower).await.unwrap().unwrap();
    assert_eq!(text, lines(0..405) + "no newline");
}

#[test]
fn a_follower_that_falls_behind_goes_on_with_what_is_left() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    let mut writer = LogWriter::open(&path, ROTATION).unwrap();
    write(&mut writer, 0..5);
    let mut reader = Reader::open(&path, &ReadOptions { follow: true, ..ReadOptions::default() }).unwrap();
    let mut next = || match reader.next_chunk().unwrap() {
        Chunk::Bytes(bytes) => String::from_utf8(bytes.to_vec()).unwrap(),
        Chunk::Nothing => "nothing".to_owned(),
        Chunk::End => "end".to_owned(),
    };
    assert_eq!(next(), lines(0..5));
    write(&mut writer, 5..400);
    let text = next();
    let (before, after) = text.split_once(std::str::from_utf8(GAP).unwrap()).unwrap();
    let number = |line: Option<&str>| line.unwrap().trim_start_matches("line ").parse::<i64>().unwrap();
    let (last, first) = (number(before.lines().last()), number(after.lines().next()));
    assert!(last < 50 && first > 300, "{last} {first}");
    assert_eq!((before, after), (lines(5..last + 1).as_str(), lines(first..400).as_str()));
    assert_eq!(next(), "nothing");
    drop(writer);
    assert_eq!(next(), "end");
}

#[test]
fn what_was_never_logged_is_not_found() {
    let error = LogFiles.read(Path::new("/nonexistent/0.log"), &ReadOptions::default()).err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
    LogFiles.remove_pod(Path::new("/nonexistent")).unwrap();
}

#[tokio::test]
async fn what_a_pod_plants_among_the_logs_is_neither_read_nor_written() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join("logs/pod/main").join(name);
    fs::create_dir_all(path("")).unwrap();
    fs::write(dir.path().join("secret"), "1970-01-01T00:00:00Z stdout F secret\n").unwrap();
    std::os::unix::fs::symlink(dir.path().join("secret"), path("0.log")).unwrap();
    std::os::unix::fs::symlink(dir.path(), dir.path().join("logs/pod/away")).unwrap();
    nix::unistd::mkfifo(&path("1.log"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    for name in ["0.log", "1.log", "../away/secret"] {
        assert!(LogFiles.read(&path(name), &ReadOptions::default()).is_err(), "{name}");
        assert!(LogWriter::open(&path(name), ROTATION).is_err(), "{name}");
    }
    assert!(fs::read_to_string(dir.path().join("secret")).unwrap().ends_with(" secret\n"));
}

/// A model: numbered lines are written while rotation fails now and then, and a follower reads at random times.
#[test]
fn a_follower_sees_lines_in_order_and_is_told_of_every_gap() {
    use rand::RngExt as _;
    use shoal_world::entropy::{Entropy as _, SeededEntropy};
    let mut gaps = 0;
    for seed in 0..20 {
        let (dir, mut random) = (tempfile::tempdir().unwrap(), SeededEntropy::new(seed).fork());
        let (path, blocked) = (dir.path().join("0.log"), dir.path().join("0.log.new"));
        let mut writer = LogWriter::open(&path, ROTATION).unwrap();
        let mut reader = Reader::open(&path, &ReadOptions { follow: true, ..ReadOptions::default() }).unwrap();
        let mut seen = Vec::new();
        let mut follow = || {
            while let Chunk::Bytes(bytes) = reader.next_chunk().unwrap() {
                seen.extend_from_slice(&bytes);
            }
        };
        for n in 0..1_000 {
            let _ = writer.write(Timestamp(0), Stream::Stdout, format!("line {n}\n").as_bytes());
            match random.random_range(0..100) {
                0 => drop(fs::create_dir(&blocked)),
                1 | 2 => drop(fs::remove_dir(&blocked)),
                3 | 4 => follow(),
                _ => {}
            }
            assert!(fs::metadata(&path).unwrap().len() <= 2 * ROTATION.file_bytes + 128 && !aged(&path, 3).exists());
        }
        let _ = fs::remove_dir(&blocked);
        write(&mut writer, 1_000..1_001);
        follow();
        let (mut next, mut told) = (0, false);
        for line in String::from_utf8(seen).unwrap().lines() {
            let number = line.strip_prefix("line ").map(|number| number.parse::<i32>().unwrap());
            assert!(number.is_none_or(|n| n == next || (told && n > next)), "seed {seed}: {line} in place of {next}");
            (next, told) = (number.map_or(next, |n| n + 1), number.is_none());
            gaps += u32::from(told);
        }
        assert_eq!(next, 1_001, "seed {seed}");
        LogFiles.remove(&path).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
    assert!(gaps > 20, "{gaps}");
}

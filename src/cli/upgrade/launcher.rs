//! Makes the installed binary execute the one that `shoal upgrade` selected, for `shoal up` and for other commands.
//!
//! It runs before the command line is parsed, because the selected binary may know flags and settings that this one
//! does not. For `shoal up` it also abandons a trial that a reboot interrupted, and ends a crash loop.

use std::ffi::OsString;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::lock::NodeLock;
use crate::settings::{Sources, data_directory};
use shoal_actors::upgrade::directory::{BinarySelection, InstalledBinary, UpgradeDirectory, guard_pid};
use shoal_actors::upgrade::verify::OWN_BINARY;

/// Before the finalization, a binary is abandoned after this many consecutive processes that lasted under a minute.
const MAX_SHORT_STARTS: u64 = 5;
/// Flags with a value that may precede the command.
const LEADING_FLAGS: [&str; 6] = ["--context", "--kubeconfig", "--server", "--data", "--namespace", "-n"];

/// Replaces this process with the selected binary. Returns if this binary is the one to run.
pub fn hand_over(typed: &[OsString]) {
    let words: Vec<&str> =
        typed.iter().skip(1).map(|word| word.to_str().unwrap_or("")).take_while(|word| *word != "--").collect();
    // A rollback must not depend on the binary that it abandons.
    if guard_pid().is_some() || UpgradeDirectory::of_this_process().is_some() || words.contains(&"--rollback") {
        return;
    }
    let data = find_data(&words);
    let directory = UpgradeDirectory::new(&data);
    // Root must not execute a file from another user's directory.
    if !std::fs::metadata(directory.path()).is_ok_and(|found| found.uid() == nix::unistd::geteuid().as_raw()) {
        return;
    }
    let is_start = command_name(&words) == Some("up") && !words.iter().any(|word| matches!(*word, "-h" | "--help"));
    let result = if is_start { start(&data, &directory, typed) } else { delegate(&directory, typed) };
    if let Err(error) = result {
        eprintln!(
            "warning: failed to run the binary that `shoal upgrade` selected: {error}; using the installed binary"
        );
    }
}

/// The data directory that a command line selects, without parsing its other flags and settings.
pub fn find_data(words: &[&str]) -> PathBuf {
    data_directory(&sources(words))
}

fn delegate(directory: &UpgradeDirectory, typed: &[OsString]) -> io::Result<()> {
    match directory.selected()? {
        Some(selection) if selection.installed.is_at(Path::new(OWN_BINARY)) => execute(directory, &selection, typed),
        _ => Ok(()),
    }
}

fn start(data: &Path, directory: &UpgradeDirectory, typed: &[OsString]) -> io::Result<()> {
    // A second `shoal up` must not disturb the running node. It fails on the lock again, with a message.
    let Ok(lock) = NodeLock::acquire(data) else { return Ok(()) };
    if directory.abandon_trial("was interrupted by a restart before it passed the health gate")? {
        eprintln!("the upgrade of this node was interrupted; starting its former binary");
    }
    let Some(mut selection) = valid_selection(directory)? else { return Ok(()) };
    // The count is best effort: a full disk must not fail the start.
    if selection.previous.is_some() && directory.count_start().is_ok_and(|starts| starts > MAX_SHORT_STARTS) {
        let reason = format!("exited within a minute of its start {MAX_SHORT_STARTS} times in a row");
        selection = revert(directory, selection, &reason)?;
    }
    drop(lock);
    let Err(error) = execute(directory, &selection, typed) else { return Ok(()) };
    if selection.previous.is_none() {
        return Err(error);
    }
    execute(directory, &revert(directory, selection, &format!("could not be executed ({error})"))?, typed)
}

/// The selection, unless it ends because a package or an administrator has replaced the installed binary.
fn valid_selection(directory: &UpgradeDirectory) -> io::Result<Option<BinarySelection>> {
    let selection = match directory.selected() {
        Ok(Some(selection)) => selection,
        Err(error) if error.kind() == io::ErrorKind::InvalidData => return directory.clear_selection().and(Err(error)),
        other => return other,
    };
    if selection.installed.is_at(Path::new(OWN_BINARY)) && std::env::current_exe()? == selection.installed.path {
        return Ok(Some(selection));
    }
    let installed = InstalledBinary::of_this_process()?;
    let finalized = selection.previous.as_ref().unwrap_or(&selection.current);
    // A patch release of an older version could not open the store.
    let is_too_old =
        finalized.sha256 != selection.installed.sha256 && shoal_store::level::able() < finalized.feature_level;
    if installed.sha256 != selection.installed.sha256 {
        if !is_too_old {
            eprintln!("the installed binary has changed, and replaces {} from `shoal upgrade`", selection.current);
            return directory.clear_selection().map(|()| None);
        }
        eprintln!("warning: the installed binary lacks the cluster's feature level; starting {}", selection.current);
    }
    let selection = BinarySelection { installed, ..selection };
    if let Err(error) = directory.select(&selection) {
        eprintln!("warning: failed to record the installed binary: {error}");
    }
    Ok(Some(selection))
}

fn revert(directory: &UpgradeDirectory, selection: BinarySelection, reason: &str) -> io::Result<BinarySelection> {
    let Some(previous) = selection.previous.clone() else { return Ok(selection) };
    eprintln!("binary {} {reason}; returning to {previous}", selection.current);
    directory.revert(&selection, previous, reason)
}

/// Returns `Ok` if the selected binary is this one.
fn execute(directory: &UpgradeDirectory, selection: &BinarySelection, typed: &[OsString]) -> io::Result<()> {
    let Some((name, arguments)) =
        typed.split_first().filter(|_| selection.current.sha256 != selection.installed.sha256)
    else {
        return Ok(());
    };
    Err(Command::new(directory.executable(selection)).arg0(name).args(arguments).exec())
}

fn command_name<'a>(words: &[&'a str]) -> Option<&'a str> {
    let mut words = words.iter().copied();
    loop {
        match words.next()? {
            flag if LEADING_FLAGS.contains(&flag) => drop(words.next()),
            flag if flag.starts_with('-') => {}
            name => return Some(name),
        }
    }
}

/// The sources that can name the data directory.
fn sources(words: &[&str]) -> Sources {
    let set = flag_values(words, "--set").filter_map(|pair| pair.strip_prefix("data="));
    let data = flag_values(words, "--data").chain(set);
    let variable = std::env::var("SHOAL_DATA").ok().map(|value| ("SHOAL_DATA".to_owned(), value));
    Sources {
        file: flag_values(words, "--config").last().map(PathBuf::from),
        environment: variable.into_iter().collect(),
        flags: data.map(|value| ("data".to_owned(), value.to_owned())).collect(),
    }
}

/// The values of `FLAG VALUE` and `FLAG=VALUE`.
fn flag_values<'a>(words: &'a [&'a str], flag: &'a str) -> impl Iterator<Item = &'a str> {
    words.iter().enumerate().filter_map(move |(index, word)| match word.strip_prefix(flag)? {
        "" => words.get(index + 1).copied(),
        rest => rest.strip_prefix('='),
    })
}

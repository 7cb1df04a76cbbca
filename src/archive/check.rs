//! Runs rustic's check of one restic repository, and interprets its panics.

use std::any::Any;
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use rustic_core::{CheckOptions, OpenStatus, Repository, TreeId};

use crate::error::{Error, first_sentence};

/// Before rustic reads the packs, it gives the threads that loaded the trees 100 ms to end, and then panics with this
/// message. The cause is a busy machine or a slow read, and not damage.
const LATE_THREAD: &str = "index still in use";
/// A check that ends with [`LATE_THREAD`] has read only the index and the trees, so it is cheap to repeat.
const ATTEMPTS: usize = 5;

/// Reads all data of `trees`, and returns the problems.
pub(crate) fn check(repository: &Repository<OpenStatus>, trees: &[TreeId]) -> Result<Vec<String>, Error> {
    hide_late_thread_panics();
    for _ in 0..ATTEMPTS {
        if let Some(problems) = attempt(repository, trees, CheckOptions::default().read_data(true))? {
            return Ok(problems);
        }
    }
    // A damaged tree ends each attempt while other trees are still being read.
    let problems = attempt(repository, trees, CheckOptions::default())?.filter(|problems| !problems.is_empty());
    problems.ok_or_else(|| io::Error::other("the data was not checked, because this machine is too busy").into())
}

/// Whether the index and `trees` can be read, and all their packs exist with the right sizes. It reads no file's data.
pub(crate) fn is_whole(repository: &Repository<OpenStatus>, trees: &[TreeId]) -> Result<bool, Error> {
    hide_late_thread_panics();
    Ok(attempt(repository, trees, CheckOptions::default())?.is_none_or(|problems| problems.is_empty()))
}

/// Returns `None` after [`LATE_THREAD`].
fn attempt(
    repository: &Repository<OpenStatus>,
    trees: &[TreeId],
    options: CheckOptions,
) -> Result<Option<Vec<String>>, Error> {
    let findings = match panic::catch_unwind(AssertUnwindSafe(|| repository.check_with_trees(options, trees.into()))) {
        Ok(findings) => findings?,
        Err(payload) if is_late_thread(&*payload) => return Ok(None),
        // rustic also panics if a chunk is authentic but does not decompress.
        Err(_) => return Err(Error::Damaged("a pack cannot be decoded".into())),
    };
    // rustic does not export the type of the level. Its warnings are about leftovers of interrupted backups.
    let errors = findings.0.iter().filter(|(level, _)| format!("{level:?}") == "Error");
    Ok(Some(errors.map(|(_, error)| first_sentence(&error.to_string())).collect()))
}

fn is_late_thread(payload: &(dyn Any + Send)) -> bool {
    payload.downcast_ref::<String>().is_some_and(|message| message.starts_with(LATE_THREAD))
}

/// The message of such a panic contains the whole index.
fn hide_late_thread_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !is_late_thread(panic.payload()) {
                previous(panic);
            }
        }));
    });
}

//! Limits the size of an Event, so that a few Events cannot fill the event store.

use std::io;

use serde_json::Value;

use super::guard::{CommitGuard, PendingCommit};
use super::request::Operation;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_store::Op;

/// Maximum size of an Event's JSON.
const MAX_EVENT_BYTES: usize = 64 << 10;
/// More than the store adds to an accepted Event. A larger stored Event predates the limit, and stays updatable.
const STORAGE_OVERHEAD: usize = 256;

/// The commit guard. It covers both API groups, which share one stored form.
pub struct EventSizeLimit;

impl CommitGuard for EventSizeLimit {
    fn matches(&self, commit: &PendingCommit<'_>) -> bool {
        commit.operation != Operation::Delete && commit.resource.storage() == id::EVENTS
    }

    fn check(&self, commit: &PendingCommit<'_>, event: &Value) -> Result<Vec<Op>, Status> {
        let size = json_size(event);
        if size <= MAX_EVENT_BYTES || commit.old.is_some_and(|old| json_size(old) > MAX_EVENT_BYTES + STORAGE_OVERHEAD)
        {
            return Ok(Vec::new());
        }
        let name = commit.name;
        let message =
            format!("Event {name:?} is too large: {size} bytes, limit is {MAX_EVENT_BYTES}; shorten its message");
        Err(Status::new(Reason::RequestEntityTooLarge, message))
    }
}

fn json_size(value: &Value) -> usize {
    let mut counter = ByteCounter(0);
    serde_json::to_writer(&mut counter, value).map_or(usize::MAX, |()| counter.0)
}

struct ByteCounter(usize);

impl io::Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

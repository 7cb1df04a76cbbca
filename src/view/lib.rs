//! The read model: what the store says, followed in order, as planners, authorizers and agents read it.
//!
//! Rooms: `cache` a node's copy of the objects that somebody on it follows, `held` which ones that are, `subscription` who is told
//! of which changes, `stored` records as objects, `feed` what a replica sends to workers, `directories` what they keep in place of objects.
//! The copy itself is a [`shoal_plan::Snapshot`]. Tasks that read the store directly use a [`Watcher`].

mod cache;
mod checked;
mod directories;
pub mod feed;
mod held;
mod stored;
mod subscription;
mod watcher;

pub use cache::overlay::CacheOverlay;
pub use cache::{Error, ObjectCache};
pub use checked::CheckedVersion;
pub use stored::Stored;
pub use subscription::{ChangedObject, Changes, Subscription};
pub use watcher::{ChangeStream, Objects, WatchEvent, Watcher};

#[cfg(test)]
mod tests;

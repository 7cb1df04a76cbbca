//! Backups of a cluster's objects and local volumes: deduplicated and encrypted, in a directory or an S3 bucket.
//!
//! ```text
//! cluster/       a restic repository with one snapshot for each backup: manifest.json and objects.backup
//! volumes/NAME/  a restic repository for each PersistentVolume, with the same passphrase and a key of its own
//!                and one named images_NAMESPACE for the pushed images of each namespace
//! locks/         the processes that use the repository
//! ```
//!
//! One process, the command line or the leader, owns the passphrase and the storage. It runs a [`BackupCoordinator`],
//! which sends a [`VolumeJob`] to each volume's node. The node chunks and encrypts its data and requests files through
//! the job's connection. It gets only the keys of the job's volumes, and cannot change or delete a file.
//!
//! A backup exists once its snapshot in `cluster` is written, which happens last. Pruning holds an exclusive lock, and
//! deletes that snapshot before the data.

mod backend;
mod catalog;
mod check;
mod coordinator;
mod directory;
mod error;
mod extract;
mod files;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod generated_key;
mod held;
mod import;
mod job;
mod location;
mod lock;
mod manifest;
mod metadata;
mod packs;
mod relay;
mod remote;
mod repository;
mod request;
mod retention;
mod s3;
mod source;
#[cfg(test)]
mod tests;
mod trees;
mod volume;
mod worker;

pub use catalog::BackupListing;
pub use coordinator::{BackupCoordinator, BackupOrder, HostedVolume, MAX_PARALLEL_NODES, VolumeHosts};
pub use directory::DirectoryStore;
pub use error::Error;
pub use files::{ByteRange, FileStore};
pub use generated_key::GeneratedKey;
pub use held::{expired_copies, held_versions};
pub use import::ImportLink;
pub use job::RestoreMode;
pub use job::{DirectoryProbe, HostPathState, ImportJob, ImportOrigin, NodeHoldings, VolumeScan};
pub use job::{JOB_VERSION, JobOutcome, JobStream, JobVolume, NodeSurvey, RestoreOptions, VolumeJob};
pub use location::{RepositoryLocation, RepositorySecrets};
pub use manifest::{BackupManifest, CopyNote, OmittedVolume, SavedContent, SavedVolume};
pub use manifest::{HOST_PATH_PREFIX, choose, holds_host_path, holds_images, newest_versions};
pub use remote::{PackAdmission, RemoteStore, serve_store};
pub use repository::{BackupRepository, RepositoryLease};
pub use request::request_job;
pub use retention::{Expiry, FORGET_ADVICE, expired, expired_forgetting, expired_overall};
pub use s3::S3Location;
pub use source::{ByteMeter, VolumeCapture};
pub use volume::{PendingSnapshot, StartedSave, VolumeKey, VolumeRepository};
pub use worker::{JobLink, receive_job, serve_job, serve_received_job};

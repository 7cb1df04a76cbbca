//! The write path. Every create, update and delete passes one pipeline; docs/internals/write-path.md describes its stages.
//!
//! - `pipeline` runs one attempt against one version of an object.
//! - `change` derives the requested object from the request body and the current version.
//! - `subject` is the object that request admission sees.
//! - `rules` evaluates the validation rules of a custom resource.
//! - `versions` tracks field managers across the versions of a custom resource.
//! - `yielding` keeps sleep and automatic rollbacks from causing apply conflicts.
//! - `retry` repeats an attempt that lost a race, and `queue` orders the writes to one key so that few do.
//! - `history` adds the entry of the undo history to the transaction.
//! - `compare` detects no-ops, and `scale` maps between a workload and its `Scale`.

pub(crate) mod change;
pub(crate) mod compare;
pub(crate) mod history;
pub(crate) mod pipeline;
pub(crate) mod queue;
pub(crate) mod retry;
mod rules;
pub(crate) mod scale;
pub(crate) mod subject;
#[cfg(test)]
mod tests;
mod versions;
mod yielding;

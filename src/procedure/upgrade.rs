//! The rolling upgrade of a cluster's binary, its rollback, and the rise of the feature level.
//!
//! The store holds one [`operation::UpgradeOperation`]. The leader collects a report from every node, calls
//! [`planner::next`], and executes the result. Each node knows which binary it runs and which one it can return to, so
//! the stored record does not grow with the cluster, and every step can be repeated by another leader.
//!
//! - `operation`: the stored record.
//! - `node`: the reports of nodes and the commands to them.
//! - `planner`: the next action of a running operation.
//! - `rules`: when an operation may start, and when the feature level may rise.
//! - `elf`: the check of an executable's header.

pub mod elf;
pub mod node;
pub mod operation;
pub mod planner;
pub mod rules;
#[cfg(test)]
mod tests;

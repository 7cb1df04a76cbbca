//! The decisions of `shoal import`, as pure functions of the objects of two clusters.
//!
//! [`plan::plan`] runs these steps. Each one records its findings in an [`report::ImportReport`].
//!
//! - `select`, `distribution`, `scope`: choose the objects that move.
//! - `helm`, `dns`, `traefik`, `volumes`: translate the features of k3s. `registries` translates its `registries.yaml`.
//! - `existing`: handles the names that the target already has, and repairs owner references.
//! - `workloads`, `placement`, `policies`, `services`: adapt objects to the target's nodes and networks.
//! - `addons`: replaces MetalLB, and keeps GitOps controllers from reverting the plan.
//! - `admission`, `webhooks`: apply defaults and validation, and check that extensions can start.
//!
//! `stop` plans how the source's workloads stop, and how they start again.
//! `cutover` warns of conflicts between the two clusters.

mod addons;
mod admission;
pub mod cutover;
mod distribution;
pub mod dns;
mod existing;
mod fields;
pub mod helm;
mod networks;
pub mod objects;
mod placement;
pub mod plan;
mod policies;
pub mod registries;
pub mod report;
mod scope;
mod select;
mod services;
pub mod stop;
pub mod traefik;
pub mod volumes;
mod webhooks;
mod workloads;

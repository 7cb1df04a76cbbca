//! API aggregation: the groups and versions that an APIService delegates to an extension API server.
//!
//! - `aggregator` has the APIServices, and `backend` what this node knows of each one's server.
//! - `proxy` forwards requests, with the `headers` that name the user.
//! - `monitor` checks availability and downloads discovery (`resources`) and `openapi` in the background.
//! - `merge` adds those downloads to the node's own documents. No discovery request waits for an extension API server.
//! - `built_in` describes the computed groups in the same form.
//! - `namespaces` deletes the objects of terminating namespaces.
//! - `own_requests` reads metrics and scales workloads for the autoscalers.

mod aggregator;
mod backend;
mod built_in;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod headers;
mod merge;
mod monitor;
mod namespaces;
mod openapi;
mod own_requests;
mod proxy;
mod resources;

pub use self::aggregator::Aggregator;
pub(crate) use self::merge::RemoteDocuments;
pub use self::monitor::monitor_api_services;
pub use self::namespaces::NamespaceSweeper;
pub use self::own_requests::ExtensionApi;
pub(crate) use self::proxy::forward;

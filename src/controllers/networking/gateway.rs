//! Gateway API: the translation of its objects into the proxy's route table, and the controller that reports their status.
//!
//! Every ingress node computes the table from the objects, so traffic does not depend on the controller. Both start from
//! one `resolve::Resolution`, which validates listeners, attaches routes and settles conflicts.
//!
//! - `spec`, `status`: the fields of the objects. `references`: grants, certificates and CA bundles.
//! - `listener`, `claims`: a valid listener, and the winner of a port and host name.
//! - `address`: the addresses of a Gateway, and the Service that requests them from a pool.
//! - `rules`, `matches`, `backend_tls`: the rules and backends of one route.
//! - `table`, `report`: the two results of a resolution. `controller` writes the second.

mod address;
mod backend_tls;
mod claims;
mod controller;
mod listener;
mod matches;
mod references;
mod report;
mod resolve;
mod rules;
mod spec;
mod status;
mod table;
#[cfg(test)]
mod tests;

pub use controller::Gateways;
pub use shoal_plan::cluster::worker_scope::gateway::{GATEWAYS, RESOURCES};
pub use table::{hosts_before_ingresses, served_certificates, table, tls_hosts};

//! The kubelet's read-only API, which every node serves on a port of its own.
//!
//! - `access`: authenticates and authorizes a client, on a node that has a replica.
//! - `cache`: remembers those decisions on the node that serves the request.
//! - `pages`: routes requests. `server::listen::kubelet` accepts the connections.

pub mod access;
pub mod cache;
pub mod pages;

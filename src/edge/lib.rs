//! The servers that pods and external clients talk to besides the API, and the edge process that runs them.
//!
//! Servers: `dns`, `ingress` and `health` (health check node ports), with `sockets` for ports.
//! `server` runs all three from `tables`. `process` is the edge process around it and `files` its state in the run
//! directory; the node process drives it through a `link` that speaks `protocol`. `drain` ends a replaced server gracefully,
//! and `log_buffer` holds log lines until the node process collects them.

pub mod dns;
mod drain;
pub mod files;
pub mod health;
pub mod ingress;
pub mod link;
pub mod log_buffer;
pub mod process;
pub mod protocol;
pub mod proxy_ports;
mod server;
pub mod sockets;
mod tables;

//! The routing core of the built-in proxy. Ingress and Gateway API are translated into one [`table::RouteTable`], and
//! the edge process executes it. This crate is pure, and depends on neither source.
//!
//! A connection selects a port, its host name selects a router, and the first matching rule selects filters and backends.
//!
//! - `table`: ports, TLS listeners and routers. `hosts` is the lookup by host name that they share, and `delta`
//!   the difference of two tables.
//! - `rule`: matches, timeouts and retries. `filter`, `header_edit` and `backend` hold the other parts of a rule.
//! - `path`: normalizes and matches request paths. `rewrite` changes them.
//! - `pattern` and `template`: regular expressions, and texts with variables. Both are validated when they are created.
//! - `substitution`: replaces texts in response bodies.
//! - `access`: the addresses that the external names of each namespace may lead to.
//! - `failure`: what a node reports about failing backends and DNS lookups.

pub mod access;
pub mod backend;
pub mod delta;
pub mod failure;
pub mod filter;
pub mod header_edit;
pub mod hosts;
pub mod path;
pub mod pattern;
pub mod rewrite;
pub mod rule;
pub mod substitution;
pub mod table;
mod target;
pub mod template;

//! Depends on every third-party crate of the workspace, and is a dev-dependency of every crate in `src`.
//!
//! Cargo enables only the features that the selected packages need. Without this crate, each `cargo test -p CRATE` would
//! compile its own variant of tokio, k8s-openapi and everything above them.

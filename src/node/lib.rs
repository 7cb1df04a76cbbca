//! The values that planners give to a node's runtime and edge process, and the pure functions on them.
//!
//! This crate does not know Kubernetes' objects, so an edit of `kube` or `plan` recompiles neither `runtime` nor
//! `edge`. `plan` builds the values from objects and re-exports them. Add only what `runtime` or `edge` needs.

pub mod deleted_logs;
pub mod devices;
pub mod handler;
pub mod image;
pub mod machine;
pub mod net;
pub mod pod;
pub mod resolv_conf;
pub mod selinux;
pub mod volume;

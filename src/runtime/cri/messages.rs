//! The messages of CRI `runtime.v1` (k8s.io/cri-api), with the fields that a node uses. Empty messages are `()`.

pub mod containers;
pub mod images;
pub mod linux;
pub mod runtime;
pub mod sandboxes;

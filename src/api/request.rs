//! What a request is: its body, its target and its options.

pub mod body;
pub mod cookies;
pub(crate) mod deadline;
pub mod drain;
pub mod headers;
pub mod incoming;
pub(crate) mod parameters;
pub mod peer;
pub mod request_info;
pub mod route;

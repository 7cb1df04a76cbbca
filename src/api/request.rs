//! What a request is: its body, its target and its options.

pub mod body;
pub(crate) mod deadline;
pub(crate) mod parameters;
pub mod route;
pub(crate) mod verb;

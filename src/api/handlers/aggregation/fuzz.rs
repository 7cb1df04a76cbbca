//! Access to the readers of an extension API server's documents, for the fuzz target `responses`.

pub use super::openapi::{check_v3, extract_v2};
pub use super::resources::convert;

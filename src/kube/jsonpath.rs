//! JSONPath for the printer columns of custom resources.

mod cell;
#[cfg(test)]
mod tests;

pub use cell::cell;
pub use shoal_document::jsonpath::*;

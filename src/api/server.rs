//! The listeners and the chain of filters.

pub mod listen;
pub mod service;

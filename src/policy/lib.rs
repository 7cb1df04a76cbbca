//! Decisions of admission and audit, as pure functions of a request and its configuration.

pub mod attributes;
pub mod audit;
pub mod conditions;
pub mod conversion;
pub mod matching;
pub mod pod_security;

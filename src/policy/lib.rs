//! Decisions of admission and audit, as pure functions of a request and its configuration.

pub mod attributes;
pub mod audit;
pub mod conditions;
pub mod conversion;
pub mod definition;
pub mod expression;
pub mod matching;
pub mod mutating;
pub mod pod_security;
pub mod review;
pub mod type_checking;
pub mod validating;

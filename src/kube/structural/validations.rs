//! Validation rules in CEL (`x-kubernetes-validations`).
//!
//! - `compile` builds a `tree` of the schemas that have rules, and finds what Kubernetes rejects in a
//!   CustomResourceDefinition. `rule` compiles one rule, and `field_path` reads its `fieldPath`.
//! - `evaluate` walks an object beside the tree.
//!
//! A fault of a rule never makes its schema unusable, because earlier releases stored rules without checking them.

pub mod compile;
pub mod evaluate;
pub mod fault;
mod field_path;
mod rule;
#[cfg(test)]
mod tests;
pub mod tree;

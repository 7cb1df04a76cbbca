//! The Common Expression Language as Kubernetes uses it: a type checker, cost estimates, and an evaluator with a budget.

pub mod pattern;

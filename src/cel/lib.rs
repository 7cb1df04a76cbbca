//! The Common Expression Language as Kubernetes uses it: a type checker, cost estimates, and an evaluator with a budget.
//!
//! An [`Env`] compiles source text to a [`Program`] in three steps: `parser`, `checker` and `planner`. The program is
//! evaluated with the variables of an [`Activation`] and charges a [`Budget`]. Results, error messages and costs are
//! those of cel-go 0.26 as Kubernetes configures it. See docs/internals/cel.md.

mod activation;
pub mod ast;
mod authorizer;
pub mod budget;
pub mod checker;
mod env;
mod error;
pub mod estimate;
mod eval;
pub mod formats;
pub mod function;
mod functions;
pub mod library;
mod parser;
pub mod pattern;
mod planner;
mod program;
pub mod schema;
mod standard;
#[cfg(test)]
mod tests;
pub mod time;
pub mod types;
pub mod value;

pub use activation::{Activation, Composited};
pub use authorizer::{AccessCheck, AccessDecision, Authorizer};
pub use budget::{Budget, MATCH_CONDITIONS_BUDGET, PER_CALL_LIMIT, RUNTIME_BUDGET};
pub use env::{CheckedAst, Env};
pub use error::{CompileError, EvalError, Issue};
pub use pattern::Patterns;
pub use program::Program;
pub use types::Type;
pub use value::Value;

//! Shoal: a container orchestrator with the Kubernetes API.
//!
//! Each layer is a crate in `src`. `docs/internals/architecture.md` describes them, and `tests/tidy.rs` lists the
//! dependencies that each may have. This crate re-exports the layers that the binary and the cluster tests use.

pub use shoal_actors as actors;
pub use shoal_api as api;
pub use shoal_chaos as chaos;
pub use shoal_cli as cli;
pub use shoal_controllers as controllers;
pub use shoal_edge as edge;
pub use shoal_kube as kube;
pub use shoal_mesh as mesh;
pub use shoal_model as model;
pub use shoal_plan as plan;
pub use shoal_registry as registry;
pub use shoal_runtime as runtime;
pub use shoal_sim as sim;
pub use shoal_store as store;
pub use shoal_view as view;
pub use shoal_world as world;

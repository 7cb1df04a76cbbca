//! Shoal: a container orchestrator with the Kubernetes API. This file is the map.
//!
//! Layers, top first; each is a crate that uses only layers below it (`tests/tidy.rs` has the edges):
//!
//! | layer | job |
//! | --- | --- |
//! | [`chaos`] | a cluster of real processes under load while things go wrong, judged from outside |
//! | [`cli`] | the command line: `shoal up`, `apply`, `get`, ... |
//! | [`actors`] | supervised actors: the only place where the parts below meet |
//! | [`api`] | the HTTP face; calls handles, knows no actor |
//! | [`edge`] | the other servers of a node: names, requests from outside |
//! | [`sim`] | the whole cluster in one deterministic thread |
//! | [`runtime`], [`mesh`], [`store`] | drivers: containers, network and images; who is who; the replicated log |
//! | [`plan`] | every decision, pure: scheduler, controllers, pod lifecycle |
//! | [`kube`] | the Kubernetes language, pure: resources, schema, patch, printing |
//! | `typed` | decoders of Kubernetes' types, compiled once for all layers above |
//! | [`world`] | clock, randomness and disk as traits, with the one real implementation of each |
//! | [`model`] | ids, keys, revisions, selectors, quantities, time values |

pub use shoal_actors as actors;
pub use shoal_api as api;
pub use shoal_chaos as chaos;
pub use shoal_cli as cli;
pub use shoal_edge as edge;
pub use shoal_kube as kube;
pub use shoal_mesh as mesh;
pub use shoal_model as model;
pub use shoal_plan as plan;
pub use shoal_runtime as runtime;
pub use shoal_sim as sim;
pub use shoal_store as store;
pub use shoal_view as view;
pub use shoal_world as world;

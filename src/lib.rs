//! Shoal: a container orchestrator with the Kubernetes API. This file is the map.
//!
//! Layers, top first; each is a crate that uses only layers below it (`tests/tidy.rs` has the edges):
//!
//! | layer | job |
//! | --- | --- |
//! | [`chaos`] | runs a cluster of real processes under load and faults, and checks it from outside |
//! | [`cli`] | the command line: `shoal up`, `apply`, `get`, ... |
//! | [`sim`] | runs whole nodes and clusters in one deterministic thread |
//! | [`actors`] | connects the layers below into a node |
//! | [`api`] | the API server; it knows no actor |
//! | [`registry`] | verbs on resources below HTTP: the write pipeline, admission, authorization rules |
//! | [`edge`] | cluster DNS, Ingress and the edge process |
//! | [`view`] | the read model: an ordered cache of the store |
//! | [`runtime`], [`mesh`], [`store`] | containers and host networking; connections and gossip; the replicated store |
//! | [`controllers`] | the controllers and the scheduler, pure |
//! | [`plan`] | snapshots, commands and the other pure decisions: pod lifecycle, membership, networking |
//! | [`kube`] | Kubernetes' kinds, pure: resources, schema, patch, printing |
//! | `typed` | decoders of Kubernetes' types, compiled once for all layers above |
//! | [`world`] | clock, randomness and disk as traits, with the one real implementation of each |
//! | [`model`] | ids, keys, revisions, selectors, quantities, time values |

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

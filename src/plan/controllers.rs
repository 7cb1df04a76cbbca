//! The controllers, by API group, and what they share: `owner` whose object is whose, `select` pods by labels, `backend`
//! pods as endpoints of services, `kept` objects that every cluster has, `disruption` conditions of pods that are made to go,
//! `workload` pods from templates.

pub mod apiextensions;
pub mod apps;
pub(crate) mod backend;
pub mod batch;
pub mod core;
pub mod discovery;
pub(crate) mod disruption;
pub mod disruption_budget;
pub mod flow_control;
pub mod kept;
pub mod networking;
pub(crate) mod owner;
pub mod rbac;
pub mod scheduling;
pub(crate) mod select;
pub mod storage;
pub(crate) mod workload;

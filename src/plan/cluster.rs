//! Decisions about the cluster itself: `joining` and `registration` of nodes, `liveness` which nodes are dead, `fencing` what
//! a node stops by itself, `pressure` whose pod leaves a full machine, `quorum` who votes, `placement` where control actors run, `taints` the taints of node conditions,
//! `recovery` after the loss of a quorum, `restore` from a backup, `roles` which nodes hold replicas,
//! `worker_scope` what the others get to see, `directory` what all know of each node, `node_order` nodes by role and age,
//! `removal` the quorum check and the drain before a node is removed, `status` the status response and its verdict.
//! `failure_policy` decides whether a pod is fenced and how long it tolerates a failed node.
//! `backups` is the record of scheduled backups; `manifests` has the rules for the manifests directory.

pub mod automatic_backups;
pub mod backups;
pub mod cloud;
pub mod defaults;
pub mod directory;
pub mod disk_cause;
pub mod encryption;
pub mod failure_policy;
pub mod fencing;
pub mod joining;
pub mod liveness;
pub mod manifests;
pub mod node_deletion;
pub mod node_order;
pub mod placement;
pub mod pressure;
pub mod quorum;
pub mod recovery;
pub mod registration;
pub mod removal;
pub mod restore;
pub mod roles;
pub mod settings;
pub mod status;
pub mod taints;
pub mod worker_scope;

//! This node as a part of its cluster.
//!
//! Rooms: `cluster_config` what the cluster keeps about itself as objects; `authority_service` the cluster's
//! certificate authority, `authority_client` its callers on every node, `join_endpoint` requests of nodes that want to
//! join; `trust_sync` this node's certificate and whom it believes, `api_certificate` what clients of the API are
//! shown; `members` the cluster's own paths of the API; `replicas` the store's way to other nodes; `commands` writes of
//! nodes that have no vote; `senders` who may send which request; `neighbours` routes to pods of other nodes;
//! `quorum_controller` the quorum and where control actors run, `quorum` both as they are told, `keys` the authority's
//! key among voters, `key_tenure` until when a node keeps it; `recovery` what follows the loss of the quorum; `remember` where others are, `load` how busy this
//! node is, `authority_work` what is done where the authority is, `client_certificates` and `account_tokens` what that is, `counts` its metrics, `backups` on a schedule;
//! `feed` objects on their way to workers; `store_key` the rotation of the key of Secrets;
//! `status` the node's status response.
//! `manifests` applies the manifests directory; `replica_writes` carries its reports and those of `backups` from a standby.

pub mod account_tokens;
pub mod admission_status;
pub mod api_certificate;
pub mod authority_client;
pub mod authority_service;
pub mod authority_work;
pub mod backups;
pub mod client_certificates;
pub mod cluster_config;
pub mod commands;
pub mod counts;
pub mod encryption_support;
mod exemptions;
pub mod feed;
pub mod front_proxy;
pub mod host_addresses;
pub mod join_endpoint;
mod key_tenure;
pub mod keys;
pub mod link_survey;
pub mod load;
pub mod manifests;
pub mod members;
pub mod neighbours;
pub mod node_reports;
pub mod node_series;
pub mod quorum;
pub mod quorum_controller;
pub mod recovery;
pub mod remember;
pub mod replica_writes;
pub mod replicas;
pub mod senders;
mod status;
pub mod store_key;
pub mod trust_sync;
pub mod tunnel_check;
pub mod tunnel_records;
pub mod volume_copies;
pub mod volume_coverage;
pub mod volume_jobs;

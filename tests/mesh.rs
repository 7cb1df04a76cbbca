//! Clusters of real processes, each node in a network namespace of the test's own. Needs root.
//!
//! Rooms: `harness` machines and the network between them; every other file one area of behaviour. Nodes whose
//! containers do not matter run the hollow runtime, which starts faster.

mod access;
mod acme;
mod addresses;
mod automatic_backups;
mod autoscaling;
mod backups;
mod certificates;
#[cfg(test)]
mod closed;
mod cloud;
#[cfg(test)]
mod cni;
pub mod csi;
mod cuts;
mod damage;
mod death;
mod drain;
mod dual_stack;
mod edge;
#[cfg(test)]
mod encryption;
mod five_nodes;
mod gateway;
#[cfg(test)]
mod graceful_restart;
mod guestbook;
mod harness;
mod host_network;
mod image_archives;
mod import;
mod informers;
mod ingress_annotations;
mod kubelet_port;
mod leaving;
mod liar;
mod lost;
#[cfg(test)]
mod manifests;
#[cfg(test)]
mod manual;
mod network_faults;
mod node_deletion;
mod outside;
mod passthrough;
#[cfg(test)]
mod poison;
mod policies;
mod promotion;
mod proxy_neighbours;
#[cfg(test)]
mod pushed_images;
mod quorum;
mod quorum_metrics;
mod recover;
mod registration;
mod restarts;
#[cfg(test)]
mod routing;
mod services;
#[cfg(test)]
mod settings;
mod sleep;
mod strangers;
mod three_nodes;
mod tokens;
#[cfg(test)]
mod undo;
mod unreadable;
#[cfg(test)]
mod upgrade;
mod versions;
#[cfg(test)]
mod volume_backups;
#[cfg(test)]
mod volume_copies;
mod volume_moves;
mod voters;
mod workers;
mod workloads;

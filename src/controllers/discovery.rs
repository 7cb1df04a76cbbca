//! Controllers of `discovery.k8s.io`: endpoint slices, of services and of endpoints that somebody wrote by hand.

pub mod endpointslice;
pub mod mirroring;

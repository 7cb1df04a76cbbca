//! Three to nine nodes with replicated stores in one deterministic thread: each a process with a mesh, a store and a
//! disk that lose power, are cut off, stopped and damaged; then all heals and must converge.
//!
//! Rooms: `run` the whole; `fleet` the machines and `site` one of them; `life` what runs in a process; `quorum_driver`
//! who keeps the wanted voters and `keys` who has the authority's key; `witness` what replicas apply; `workload` what
//! users do; `storm` what goes wrong; `history` what happened, as plain values; `linear` whether answers can have come
//! from one copy; `invariants` (one file each). Network, clocks and certificates are those of `sim::mesh`.

pub mod fleet;
pub mod history;
pub mod invariants;
pub mod keys;
pub mod lies;
pub mod life;
pub mod linear;
pub mod quorum_driver;
pub mod run;
pub mod site;
pub mod storm;
#[cfg(test)]
mod tests;
pub mod transfers;
pub mod witness;
pub mod workload;

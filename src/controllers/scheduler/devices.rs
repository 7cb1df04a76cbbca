//! Dynamic resource allocation: which devices satisfy the ResourceClaims of a pod, and the writes that allocate them.
//!
//! `index` and `pool` retain the ResourceSlices, DeviceClasses and allocations between rounds, and `tracker` adds the
//! allocations of the current round. For one node, `candidates` lists the devices that each `request` selects, `search`
//! chooses among them, and `result` builds the allocation. `solver` caches the searches and `work` limits them.
//!
//! `claims` and `extended` find what a pod needs, `fit` checks and scores nodes, and `allocator` returns the
//! commands. See docs/internals/scheduler.md.

pub(super) mod allocator;
mod candidates;
mod capacity;
mod claims;
mod extended;
pub(super) mod fit;
pub(super) mod index;
mod pool;
mod request;
mod result;
mod search;
mod solver;
#[cfg(test)]
mod tests;
mod tracker;
mod work;

//! The outside, as traits: clock, randomness, disk. Each real implementation is the one file that may touch its source;
//! the simulator brings its own. Waiting uses `tokio::time`, which the simulator runs on virtual time.
//!
//! `directory`, `exec`, `http3` and `passing` hold I/O code for layers that must not depend on each other.

// Planted faults name this crate by its external name.
extern crate self as shoal_world;

pub mod clock;
pub mod crash_note;
pub mod directory;
pub mod disk;
pub mod entropy;
pub mod exec;
pub mod http3;
pub mod memory;
pub mod mutant;
pub mod passing;
pub mod pool;
pub mod task;
pub mod test_clock;
pub mod text_file;
pub mod threads;
pub mod tick;
pub mod wall_timer;

use std::sync::Arc;

/// What a node is given of the outside. Cheap to clone.
#[derive(Clone)]
pub struct World {
    /// Wall-clock time.
    pub clock: Arc<dyn clock::Clock>,
    /// Randomness.
    pub entropy: Arc<dyn entropy::Entropy>,
    /// Files of the store.
    pub disk: Arc<dyn disk::Disk>,
    /// The supervised tasks of this node process.
    pub tasks: task::Tasks,
}

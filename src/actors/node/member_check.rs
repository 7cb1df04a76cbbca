//! Whether this node still belongs to its cluster.
//!
//! `watch` asks the nodes in `contacts`, and `verdict` judges their responses. `out` is the durable record of a node that
//! was removed or superseded, and `reset` is its way back.

pub mod contacts;
pub mod out;
pub mod reset;
pub mod verdict;
pub mod watch;

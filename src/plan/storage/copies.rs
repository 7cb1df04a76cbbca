//! The automatic copy of each local volume on another node: when it is made, where, and when it is released.
//!
//! The holders' repositories are the only record. A new leader surveys them, so an idle cluster writes nothing, and a
//! restore of objects cannot misplace a copy.

pub mod report;
pub mod schedule;
pub mod state;
#[cfg(test)]
mod tests;

//! Copies a directory from another cluster: the packets, the process that sends them, and the copy that they build.

pub(crate) mod packet;
pub(crate) mod sender;
pub(crate) mod staged;
#[cfg(test)]
mod tests;

//! Response encoding: content negotiation, JSON, protobuf, tables and compression.

pub(crate) mod answer;
pub(crate) mod compress;
pub(crate) mod compress_watch;
pub(crate) mod format;
pub(crate) mod media;
pub mod negotiate;
pub(crate) mod pretty;
pub(crate) mod protobuf;
pub(crate) mod shapes;
pub(crate) mod stream;

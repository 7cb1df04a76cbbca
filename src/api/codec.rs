//! Response encoding: content negotiation, JSON, protobuf, tables and compression.

pub(crate) mod answer;
pub(crate) mod compress;
pub mod negotiate;
pub(crate) mod pretty;
pub(crate) mod protobuf;
pub(crate) mod shapes;
pub(crate) mod stream;

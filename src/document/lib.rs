//! The one reader of the YAML and JSON that users write.
//!
//! `stream` reads manifests as kubectl does, and `config` reads configuration files into Rust types. Both use `yaml`.
//! `json` reads JSON and finds its duplicate keys, `text` repairs invalid Unicode, and `bounds` has the limits.
//! `graph` keeps the lines and tags that Compose files need.

pub mod bounds;
pub mod config;
pub mod json;
pub mod jsonpath;
pub mod manifest;
pub mod outcome;
pub mod stream;
pub mod text;
mod yaml;

pub use shoal_model::pointer;

pub use self::yaml::graph;

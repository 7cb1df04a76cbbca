//! The Kubernetes language, pure: resource table, schema, defaults, validation, patch, printing. No I/O, no clock.
//!
//! Rooms: `resource` what everything is driven by, `kinds` the built-in ones with their rules, `catalog` all that are served; `object` an object with typed views decoded on demand; `status`
//! the failure object; `decode` bodies in, `protobuf` those in that form; `schema` shapes and facts of types; `default`,
//! `strategy`, `validate` the write path; `no_effect` what is accepted and not obeyed yet; `ingress_annotations` the same for Ingress annotations; `address` where services may
//! lead; `patch` the patch languages; `print` tables; `fields` field selectors; `events` the two faces of an event, `conversion` between faces;
//! `dns_config` the ConfigMap of cluster DNS; `discovery` and `openapi` documents; `json` reads untyped objects; `manifest` reads the objects of a file; `fuzz` what must hold of any bytes.

/// The version of Kubernetes that is spoken here, as the server, its nodes and its documents name it.
pub const VERSION: &str = shoal_model::version::KUBERNETES;

pub mod abridged;
pub mod address;
pub mod admission_cel;
pub mod auto_resize;
pub mod catalog;
pub mod cel_types;
pub mod compressed;
mod conversion;
pub mod cron;
pub mod decode;
pub mod default;
pub mod device_selector;
pub mod discovery;
pub mod dns_config;
pub mod events;
pub mod facts;
pub mod fields;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod ingress_annotations;
pub mod json;
pub mod jsonpath;
pub mod kinds;
pub mod managed;
pub mod no_effect;
pub mod object;
pub mod openapi;
pub mod patch;
pub mod pem;
pub mod print;
pub mod protobuf;
pub mod resource;
pub mod schema;
pub mod status;
pub mod strategy;
pub mod structural;
pub mod validate;

pub use shoal_cel::formats::quoting::quote;
pub use shoal_document::manifest;
pub use shoal_typed::Typed;

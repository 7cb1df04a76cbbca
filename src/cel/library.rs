//! The function libraries of Kubernetes' base environment (`apiserver/pkg/cel/environment/base.go`).
//!
//! Each submodule has one table of overloads with upstream's IDs, costs and error messages. cel-go's `math`, `base64`
//! and `cel.bind` extensions are absent on purpose, because Kubernetes rejects them. Device selectors enable `cel.bind`
//! with `Env::bindings`.

mod aggregates;
pub mod authz;
pub mod format;
mod lists;
mod named_formats;
mod network;
mod operands;
mod quantity;
mod semver;
mod strings;
#[cfg(test)]
mod tests;
mod urls;

pub use self::quantity::{QUANTITY_TYPE, parse_quantity};
pub use self::semver::parse_semver;
pub use self::strings::MUTATION;
use crate::function::Overload;

/// The overloads of all libraries. If several accept a call's operands, the first one is called.
pub const OVERLOADS: &[&[Overload]] = &[
    urls::OVERLOADS,
    aggregates::OVERLOADS,
    authz::OVERLOADS,
    quantity::OVERLOADS,
    strings::OVERLOADS,
    format::OVERLOADS,
    network::OVERLOADS,
    named_formats::OVERLOADS,
    semver::OVERLOADS,
    lists::OVERLOADS,
];

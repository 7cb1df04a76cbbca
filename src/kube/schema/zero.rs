//! Zero values of scalar fields. Where Kubernetes' types have no pointer, `""`, `0` and `false` are the same as an absent field, and
//! only one of the two forms is stored.

use std::collections::HashMap;

use super::graph::{Leaf, Node};
use crate::facts;

/// Marks with `!` every field whose zero is not left out.
const NUMBERS: &str = include_str!("../protobuf/numbers.txt");

/// What is stored for the zero value of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ZeroForm {
    /// Zero and absent differ.
    Distinct,
    /// Zero is stored as absent.
    Omitted,
    /// Absent is stored as zero.
    Written,
}

/// The fields of each type, by `group.version.Type`.
pub(super) struct ZeroForms(HashMap<&'static str, &'static str>);

impl ZeroForms {
    pub fn read() -> Self {
        Self(NUMBERS.lines().filter_map(|line| line.split_once(' ')).collect())
    }

    /// The form of a field of a type (full schema name).
    pub fn of(&self, type_name: &str, field: &str, node: &Node, required: bool) -> ZeroForm {
        use Leaf::{Bool, Bytes, Int32, Int64, Quantity, String};
        let short = type_name.rmatch_indices('.').nth(2).and_then(|(at, _)| type_name.get(at + 1..));
        let (of_type, lists) = (facts::of_type(type_name), |names: &str| names.split(',').any(|name| name == field));
        let required = of_type.required.map_or(required, lists) && !of_type.optional.is_some_and(lists);
        match node {
            Node::Leaf(String | Bool | Int32 | Int64 | Quantity)
                if facts::of(type_name, field).writes_zero.unwrap_or(required) =>
            {
                ZeroForm::Written
            }
            Node::Leaf(String | Bool | Int32 | Int64 | Bytes) if self.omits(short.unwrap_or_default(), field) => {
                ZeroForm::Omitted
            }
            _ => ZeroForm::Distinct,
        }
    }

    fn omits(&self, message: &str, field: &str) -> bool {
        let mut names = self.0.get(message).into_iter().flat_map(|fields| fields.split([' ', ':']));
        names.any(|name| name == field || name.strip_prefix('+').is_some_and(|inner| self.omits(inner, field)))
    }
}

//! The checker's findings about each node of a tree.

use crate::function::Overload;
use crate::types::Type;

/// The types and overloads of an expression, by the IDs of its nodes.
#[derive(Debug, Clone)]
pub struct Checked {
    pub(super) nodes: Vec<CheckedNode>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct CheckedNode {
    /// `None` for the parts of a dotted name, which are not expressions of their own.
    pub of: Option<Type>,
    pub overloads: Vec<&'static Overload>,
}

impl Checked {
    /// Returns the type of a node. The parts of a dotted name have the error type.
    pub fn type_of(&self, id: usize) -> &Type {
        self.nodes.get(id).and_then(|node| node.of.as_ref()).unwrap_or(&Type::Error)
    }

    /// Returns the overloads that match the operands of a call, in the order of their declaration.
    pub fn overloads(&self, id: usize) -> &[&'static Overload] {
        self.nodes.get(id).map_or(&[], |node| &node.overloads)
    }

    /// Returns true if the node is only a part of a dotted name, such as `net` in `net.IP`.
    pub fn is_qualifier(&self, id: usize) -> bool {
        self.nodes.get(id).is_some_and(|node| node.of.is_none())
    }
}

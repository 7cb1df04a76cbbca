//! A compiled expression: a tree in which functions, local variables, constants and regular expressions are resolved.
//!
//! Comprehensions are specialized by macro. Each node charges what cel-go charges for the nodes that it replaces.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::function::Overload;
use crate::pattern::Pattern;
use crate::types::{DeclField, ObjectType, Type};
use crate::value::{Key, Value};

#[derive(Debug)]
pub struct Program {
    pub(crate) root: Op,
    /// Levels of the tree.
    pub(crate) depth: usize,
    pub(crate) result_type: Type,
    /// The global variables that are read, each with its first constant selection, if any.
    pub(crate) references: BTreeSet<(Box<str>, Option<Box<str>>)>,
    /// The first flag of a constant regular expression that Go does not have.
    pub(crate) foreign_flag: Option<char>,
}

impl Program {
    /// Fails if Kubernetes would reject a flag of a regular expression. Only validation calls this, because stored
    /// expressions with such a flag must keep working.
    pub fn check_regex_flags(&self) -> Result<(), String> {
        let Some(flag) = self.foreign_flag else { return Ok(()) };
        Err(format!("error parsing regexp: invalid or unsupported Perl syntax: `(?{flag}`"))
    }

    /// The type that the checker derived, or `dyn` for an unchecked expression.
    pub fn result_type(&self) -> &Type {
        &self.result_type
    }

    /// Whether the expression refers to a variable.
    pub fn uses(&self, variable: &str) -> bool {
        self.references.iter().any(|(name, _)| **name == *variable)
    }

    /// Whether the expression contains `variable.field`, in any notation with a constant field.
    pub fn selects(&self, variable: &str, field: &str) -> bool {
        self.references.iter().any(|(name, selected)| **name == *variable && selected.as_deref() == Some(field))
    }
}

#[derive(Debug)]
pub(crate) enum Op {
    Constant(Value<'static>),
    /// The name of a type.
    Type(Box<str>),
    Path(Box<Attribute>),
    /// `&&` or `||`, by the value that decides it.
    Logical {
        decisive: bool,
        terms: Vec<Op>,
    },
    Not(Box<Op>),
    Equals {
        negated: bool,
        operands: Box<[Op; 2]>,
    },
    Compare {
        accepts: fn(Ordering) -> bool,
        /// Whether the cost depends on the size of the operands.
        sized: bool,
        operands: Box<[Op; 2]>,
    },
    /// `in` with a constant list of scalars.
    InSet(Box<(Op, BTreeSet<Key<'static>>)>),
    /// `or`, or `orValue` if `unwrap` is set.
    Or {
        unwrap: bool,
        operands: Box<[Op; 2]>,
    },
    Call(Box<CallNode>),
    List(Vec<Init>),
    Map(Vec<(Op, Init)>),
    Struct(Box<(Box<str>, Vec<(Op, Init)>)>),
    Fold(Box<FoldNode>),
    /// Evaluates the second node with the first as a local variable.
    Bind(Box<[Op; 2]>),
}

/// A value and the selections from it. cel-go calls this an attribute.
#[derive(Debug)]
pub(crate) struct Attribute {
    pub root: Root,
    pub steps: Vec<Qualifier>,
    /// 1, or 0 if cel-go resolves this attribute as a part of another.
    pub cost: u64,
    /// Whether the last step is the presence test of `has()`.
    pub test: bool,
}

#[derive(Debug)]
pub(crate) enum Root {
    /// By its position among the local variables in scope.
    Local(usize),
    Global(Box<str>),
    /// One composited variable.
    Composited(Box<str>),
    /// A map of the composited variables: all of them, or the only one that the first step selects.
    AllComposited(Option<Box<str>>),
    Node(Op),
    Conditional(Box<[Op; 3]>),
}

#[derive(Debug)]
pub(crate) struct Qualifier {
    pub selector: Selector,
    pub optional: bool,
}

#[derive(Debug)]
pub(crate) enum Selector {
    /// With the declaration that the checker found for the field.
    Field(Box<str>, Option<(Arc<ObjectType>, DeclField)>),
    Index(Op),
}

#[derive(Debug)]
pub(crate) struct CallNode {
    pub name: Box<str>,
    /// The candidates. The first one that accepts the operands is called.
    pub overloads: Vec<&'static Overload>,
    /// Whether the checker chose exactly one overload.
    pub resolved: bool,
    pub operands: Vec<Op>,
    pub pattern: Option<Pattern>,
}

/// The value of an element, entry or field of a literal.
#[derive(Debug)]
pub(crate) struct Init {
    pub value: Op,
    pub optional: bool,
}

#[derive(Debug)]
pub(crate) struct FoldNode {
    pub kind: FoldKind,
    pub range: Op,
    pub two_variables: bool,
    pub filter: Option<Op>,
    pub body: Op,
    /// The work of one iteration. Cost alone does not bound it, because constants and logical operators are free.
    pub work: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FoldKind {
    All,
    Exists,
    /// The predicate is the filter.
    ExistsOne,
    List,
    /// The body is the value for the first variable as key.
    Map,
    /// The body is a map of entries.
    MapEntries,
}

//! The syntax tree. Macros are already expanded as cel-go expands them, because costs are defined on the expansion.

/// The accumulator of every expanded comprehension. No expression can spell this name.
pub const ACCUMULATOR: &str = "@result";

/// The iteration variable of a comprehension that only binds its accumulator to a name.
pub const UNUSED_VARIABLE: &str = "#unused";

/// The parts of a dotted name. It keeps the resolution of a long chain of selections linear.
pub const NAME_PARTS_MAX: usize = 16;

/// The function names of operators, as they appear in error messages.
pub mod operator {
    pub const CONDITIONAL: &str = "_?_:_";
    pub const AND: &str = "_&&_";
    pub const OR: &str = "_||_";
    pub const NOT: &str = "!_";
    pub const NEGATE: &str = "-_";
    pub const EQUALS: &str = "_==_";
    pub const NOT_EQUALS: &str = "_!=_";
    pub const LESS: &str = "_<_";
    pub const LESS_EQUALS: &str = "_<=_";
    pub const GREATER: &str = "_>_";
    pub const GREATER_EQUALS: &str = "_>=_";
    pub const ADD: &str = "_+_";
    pub const SUBTRACT: &str = "_-_";
    pub const MULTIPLY: &str = "_*_";
    pub const DIVIDE: &str = "_/_";
    pub const MODULO: &str = "_%_";
    pub const IN: &str = "@in";
    pub const INDEX: &str = "_[_]";
    pub const OPTIONAL_INDEX: &str = "_[?_]";
    /// The second argument is the field's name as a string literal.
    pub const OPTIONAL_SELECT: &str = "_?._";
    pub const NOT_STRICTLY_FALSE: &str = "@not_strictly_false";
    pub const MAP_INSERT: &str = "cel.@mapInsert";
    pub const SORT_BY_KEYS: &str = "@sortByAssociatedKeys";
}

#[derive(Debug, Clone, PartialEq)]
pub struct Ast {
    pub root: Expr,
    /// One more than the highest [`Expr::id`].
    pub ids: usize,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Expr {
    /// Unique in the tree and less than [`Ast::ids`].
    pub id: usize,
    /// The byte offset in the source at which an error about this node is reported.
    pub offset: usize,
    pub kind: ExprKind,
}

#[derive(Debug, Clone, PartialEq)]
pub enum ExprKind {
    Literal(Literal),
    /// May start with a dot.
    Ident(String),
    /// `operand.field`, or `has(operand.field)` if `test` is set.
    Select {
        operand: Box<Expr>,
        field: String,
        test: bool,
    },
    Call(Box<Call>),
    List(Vec<Element>),
    Map(Vec<MapEntry>),
    Struct(Box<StructLiteral>),
    Comprehension(Box<Comprehension>),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(String),
    Bytes(Vec<u8>),
}

/// A function call or an operator. `sets.contains(a, b)` has the function `sets.contains` and no target.
#[derive(Debug, Clone, PartialEq)]
pub struct Call {
    pub function: String,
    pub target: Option<Expr>,
    pub args: Vec<Expr>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Element {
    pub value: Expr,
    pub optional: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct MapEntry {
    pub key: Expr,
    pub value: Expr,
    pub optional: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct StructLiteral {
    pub name: String,
    pub fields: Vec<FieldInit>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct FieldInit {
    pub offset: usize,
    pub name: String,
    pub value: Expr,
    pub optional: bool,
}

/// A fold. With two variables, the first is the index or key and the second is the value.
#[derive(Debug, Clone, PartialEq)]
pub struct Comprehension {
    pub variable: String,
    pub second_variable: Option<String>,
    pub range: Expr,
    pub accumulator: String,
    pub init: Expr,
    pub condition: Expr,
    pub step: Expr,
    pub result: Expr,
}

impl Call {
    /// The target, if any, and then the arguments.
    pub fn operands(&self) -> impl Iterator<Item = &Expr> {
        self.target.iter().chain(&self.args)
    }
}

impl Expr {
    /// Returns `a.b.c` if this is a chain of selections on an identifier, of at most [`NAME_PARTS_MAX`] parts.
    pub fn qualified_name(&self) -> Option<String> {
        let mut parts = Vec::new();
        let mut current = self;
        loop {
            match &current.kind {
                ExprKind::Ident(name) => {
                    parts.push(name.as_str());
                    parts.reverse();
                    return Some(parts.join("."));
                }
                ExprKind::Select { operand, field, test: false } if parts.len() + 1 < NAME_PARTS_MAX => {
                    parts.push(field);
                    current = operand;
                }
                _ => return None,
            }
        }
    }

    /// The direct children, in the order of evaluation.
    pub fn children(&self) -> Vec<&Expr> {
        match &self.kind {
            ExprKind::Literal(_) | ExprKind::Ident(_) => Vec::new(),
            ExprKind::Select { operand, .. } => vec![operand],
            ExprKind::Call(call) => call.operands().collect(),
            ExprKind::List(elements) => elements.iter().map(|element| &element.value).collect(),
            ExprKind::Map(entries) => entries.iter().flat_map(|entry| [&entry.key, &entry.value]).collect(),
            ExprKind::Struct(literal) => literal.fields.iter().map(|field| &field.value).collect(),
            ExprKind::Comprehension(fold) => vec![&fold.range, &fold.init, &fold.condition, &fold.step, &fold.result],
        }
    }

    /// This node and all nodes below it, parents first.
    pub fn descendants(&self) -> impl Iterator<Item = &Expr> {
        let mut pending = vec![self];
        std::iter::from_fn(move || {
            let next = pending.pop()?;
            pending.extend(next.children().into_iter().rev());
            Some(next)
        })
    }

    /// Whether this expression names `variable` outside the comprehensions that declare the same name.
    pub fn reads(&self, variable: &str) -> bool {
        let mut pending = vec![self];
        while let Some(next) = pending.pop() {
            match &next.kind {
                ExprKind::Ident(name) if name == variable => return true,
                ExprKind::Comprehension(fold) => {
                    pending.extend([&fold.range, &fold.init]);
                    if fold.accumulator != variable {
                        pending.push(&fold.result);
                        if fold.variable != variable && fold.second_variable.as_deref() != Some(variable) {
                            pending.extend([&fold.condition, &fold.step]);
                        }
                    }
                }
                _ => pending.extend(next.children()),
            }
        }
        false
    }
}

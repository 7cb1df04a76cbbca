//! The environment in which expressions are compiled.

use crate::ast::Ast;
use crate::checker::{self, Checked, Declarations};
use crate::error::CompileError;
use crate::estimate::estimate;
use crate::parser::parse;
use crate::pattern::Patterns;
use crate::planner;
use crate::program::Program;
use crate::types::{DeclType, Type};

/// Kubernetes' base environment, with the variables of one use.
#[derive(Debug, Clone, Default)]
pub struct Env {
    declarations: Declarations,
    composited: Option<String>,
    has_bindings: bool,
}

/// An expression that has passed the type check.
#[derive(Debug, Clone)]
pub struct CheckedAst {
    pub ast: Ast,
    pub checked: Checked,
}

impl CheckedAst {
    pub fn result_type(&self) -> &Type {
        self.checked.type_of(self.ast.root.id)
    }

    /// The worst-case cost. `root` is the declaration of `self`, from which sizes are taken.
    pub fn estimated_cost(&self, root: Option<&DeclType>) -> u64 {
        estimate(&self.ast, &self.checked, root)
    }
}

impl Env {
    pub fn new() -> Self {
        Self::default()
    }

    /// Declares a variable. The name may contain dots.
    #[must_use]
    pub fn variable(mut self, name: &str, declared: Type) -> Self {
        self.declarations.variable(name, declared);
        self
    }

    /// Declares the variable whose fields are lazily evaluated expressions, or replaces its fields.
    #[must_use]
    pub fn composited(mut self, name: &str, fields: Vec<(String, Type)>) -> Self {
        self.declarations.composited(name, fields);
        self.composited = Some(name.into());
        self
    }

    /// Declares `Object`, `JSONPatch` and `jsonpatch.escapeKey`.
    #[must_use]
    pub fn mutation_types(mut self) -> Self {
        self.declarations.mutation_types();
        self
    }

    /// Enables the macro `cel.bind(name, value, body)`, which only device selectors have.
    #[must_use]
    pub fn bindings(mut self) -> Self {
        self.has_bindings = true;
        self
    }

    /// Parses, checks and plans an expression.
    pub fn compile(&self, source: &str) -> Result<Program, CompileError> {
        self.compile_with(source, &mut Patterns::default())
    }

    /// Like [`Self::compile`]. The expressions that use one `patterns` share its regular expressions and its limits.
    pub fn compile_with(&self, source: &str, patterns: &mut Patterns) -> Result<Program, CompileError> {
        self.plan(&self.check_with(source, patterns)?, patterns)
    }

    /// Compiles without the type check. Every call is dispatched at run time.
    pub fn compile_unchecked(&self, source: &str) -> Result<Program, CompileError> {
        let ast = parse(source, self.has_bindings).map_err(|issue| CompileError::from_issues(source, vec![issue]))?;
        planner::plan(&ast, None, &self.declarations, self.composited.as_deref(), &mut Patterns::default())
    }

    pub fn check(&self, source: &str) -> Result<CheckedAst, CompileError> {
        self.check_with(source, &mut Patterns::default())
    }

    pub fn check_with(&self, source: &str, patterns: &mut Patterns) -> Result<CheckedAst, CompileError> {
        let invalid = |issues| CompileError::from_issues(source, issues);
        let ast = parse(source, self.has_bindings).map_err(|issue| invalid(vec![issue]))?;
        let checked = checker::check(&ast, &self.declarations, patterns).map_err(invalid)?;
        Ok(CheckedAst { ast, checked })
    }

    pub fn plan(&self, checked: &CheckedAst, patterns: &mut Patterns) -> Result<Program, CompileError> {
        planner::plan(&checked.ast, Some(&checked.checked), &self.declarations, self.composited.as_deref(), patterns)
    }
}

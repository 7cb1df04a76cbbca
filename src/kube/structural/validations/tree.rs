//! The compiled rules of a schema. The tree has only the schemas that have rules or lead to some.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_cel::Program;
use shoal_cel::types::DeclType;

use crate::structural::violation::ViolationKind;

#[derive(Debug, Default)]
pub struct RuleNode {
    /// The schema's `type`, which errors show in place of the value.
    pub type_name: String,
    /// The type of `self`. `None` if no rule can read the value.
    pub decl: Option<Arc<DeclType>>,
    /// The rules that compile.
    pub rules: Vec<CompiledRule>,
    pub properties: BTreeMap<String, RuleNode>,
    /// For `additionalProperties`.
    pub values: Option<Box<RuleNode>>,
    pub items: Option<Box<RuleNode>>,
    /// Whether a rule here or below uses `oldSelf`.
    pub has_transition_rules: bool,
}

#[derive(Debug)]
pub struct CompiledRule {
    pub program: Program,
    /// How errors name the rule: its message, or else its expression.
    pub label: String,
    /// The message of a failure, unless `message_expression` gives one.
    pub message: String,
    /// With its source.
    pub message_expression: Option<(Program, String)>,
    pub reason: ViolationKind,
    /// The path of the reported field, relative to `self`.
    pub field_path: Option<String>,
    pub uses_old_self: bool,
    pub is_old_self_optional: bool,
}

impl RuleNode {
    pub fn children(&self) -> impl Iterator<Item = &Self> {
        self.properties.values().chain(self.values.as_deref()).chain(self.items.as_deref())
    }
}

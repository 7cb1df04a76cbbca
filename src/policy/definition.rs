//! Validating and mutating admission policies and their bindings, read from their objects.
//!
//! Reading never fails. Earlier releases stored expressions without compiling them, and such an expression fails when
//! it is evaluated, so that the policy's `failurePolicy` decides.

use std::sync::OnceLock;

use serde_json::Value;

use crate::conditions::MatchConditions;
use crate::expression::{Effort, Expression, UsedInputs};
use crate::matching::MatchResources;
use shoal_cel::Composited;
use shoal_kube::admission_cel::{ExpressionCompiler, ExpressionKind};
use shoal_kube::json::{at, list, text};
use shoal_kube::status::Reason;
use shoal_model::selector::LabelSelector;

/// A `ValidatingAdmissionPolicy` or a `MutatingAdmissionPolicy`.
pub struct AdmissionPolicy {
    pub name: String,
    pub constraints: MatchResources,
    pub param_kind: Option<ParamKind>,
    /// `failurePolicy: Ignore`.
    pub ignores_failures: bool,
    /// `reinvocationPolicy: IfNeeded`.
    pub is_reinvoked: bool,
    spec: Value,
    programs: OnceLock<PolicyPrograms>,
}

/// The type of a policy's parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParamKind {
    pub api_version: String,
    pub kind: String,
}

/// A `ValidatingAdmissionPolicyBinding` or a `MutatingAdmissionPolicyBinding`.
pub struct PolicyBinding {
    pub name: String,
    pub policy_name: String,
    pub resources: MatchResources,
    pub param_ref: Option<ParamRef>,
    /// Empty for a mutating policy.
    pub actions: Vec<ValidationAction>,
}

/// The parameters that a binding selects.
pub struct ParamRef {
    /// Empty if the parameters are selected by labels.
    pub name: String,
    /// Empty for the namespace of the request.
    pub namespace: String,
    selector: Result<LabelSelector, String>,
    denies_if_missing: bool,
}

/// How a binding enforces a failed validation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValidationAction {
    Deny,
    Warn,
    Audit,
}

/// The compiled expressions of a policy.
pub(crate) struct PolicyPrograms {
    pub conditions: MatchConditions,
    pub variables: Vec<Composited>,
    pub validations: Vec<CompiledValidation>,
    /// Audit annotations, by key.
    pub annotations: Vec<(String, Expression)>,
    pub mutations: Vec<(ExpressionKind, Expression)>,
    pub used: UsedInputs,
}

pub(crate) struct CompiledValidation {
    pub expression: Expression,
    pub message_expression: Option<Expression>,
    pub message: String,
    pub reason: Reason,
}

impl AdmissionPolicy {
    /// Reads a policy. Its expressions are compiled when it is first evaluated.
    pub fn new(policy: &Value) -> Self {
        let spec = at(policy, "/spec");
        Self {
            name: text(policy, "/metadata/name").to_owned(),
            constraints: MatchResources::of_constraints(at(spec, "/matchConstraints")),
            param_kind: ParamKind::of(policy),
            ignores_failures: text(spec, "/failurePolicy") == "Ignore",
            is_reinvoked: text(spec, "/reinvocationPolicy") == "IfNeeded",
            spec: spec.clone(),
            programs: OnceLock::new(),
        }
    }

    /// Returns `None` if the policy is not compiled yet and `effort` is limited. The effort is then exceeded.
    pub(crate) fn programs(&self, effort: &mut Effort) -> Option<&PolicyPrograms> {
        let compile = || PolicyPrograms::compile(&self.spec, self.param_kind.is_some());
        self.programs.get().or_else(|| effort.spend(u64::MAX).then(|| self.programs.get_or_init(compile)))
    }
}

impl ParamKind {
    /// The `paramKind` of a policy.
    pub fn of(policy: &Value) -> Option<Self> {
        let kind = Some(at(policy, "/spec/paramKind")).filter(|kind| !kind.is_null())?;
        Some(Self { api_version: text(kind, "/apiVersion").to_owned(), kind: text(kind, "/kind").to_owned() })
    }

    /// The error for a kind that is not served.
    pub fn not_served(&self) -> String {
        let (group, version) = self.api_version.split_once('/').unwrap_or(("", &self.api_version));
        format!("failed to find resource referenced by paramKind: '{group}/{version}, Kind={}'", self.kind)
    }
}

impl PolicyBinding {
    pub fn new(binding: &Value) -> Self {
        let spec = at(binding, "/spec");
        let action = |name: &Value| ValidationAction::ALL.into_iter().find(|action| name == action.as_str());
        Self {
            name: text(binding, "/metadata/name").to_owned(),
            policy_name: text(spec, "/policyName").to_owned(),
            resources: MatchResources::of_policy(at(spec, "/matchResources")),
            param_ref: Some(at(spec, "/paramRef")).filter(|reference| !reference.is_null()).map(ParamRef::new),
            actions: list(spec, "/validationActions").iter().filter_map(action).collect(),
        }
    }
}

impl ParamRef {
    /// Returns the namespace and the labels of the parameters for a request in `namespace`.
    ///
    /// # Errors
    /// If the reference does not fit the scope of the `paramKind`, or if its selector is invalid.
    pub fn resolve<'a>(
        &'a self,
        is_kind_namespaced: bool,
        namespace: &'a str,
    ) -> Result<(&'a str, &'a LabelSelector), String> {
        let namespace = match (is_kind_namespaced, self.namespace.as_str()) {
            (false, "") => "",
            (false, _) => return Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`".into()),
            (true, "") if namespace.is_empty() => {
                return Err(
                    "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources".into()
                );
            }
            (true, "") => namespace,
            (true, own) => own,
        };
        Ok((namespace, self.selector.as_ref().map_err(String::clone)?))
    }

    /// Applies `parameterNotFoundAction` to the parameters that were found.
    ///
    /// # Errors
    /// If there are none and the action is `Deny`.
    pub fn check_found(&self, params: &[Value]) -> Result<(), String> {
        if params.is_empty() && self.denies_if_missing {
            return Err("no params found for policy binding with `Deny` parameterNotFoundAction".into());
        }
        Ok(())
    }

    fn new(reference: &Value) -> Self {
        let name = text(reference, "/name");
        let selector = match (name, LabelSelector::from_value(at(reference, "/selector"))) {
            (_, Err(error)) => Err(error.to_string()),
            ("", Ok(None)) => Err("one of name or selector must be provided".to_owned()),
            ("", Ok(Some(selector))) => Ok(selector),
            (_, Ok(None)) => Ok(LabelSelector::default()),
            (_, Ok(Some(_))) => Err("paramRef.name and paramRef.selector are mutually exclusive".to_owned()),
        };
        Self {
            name: name.to_owned(),
            namespace: text(reference, "/namespace").to_owned(),
            selector,
            denies_if_missing: text(reference, "/parameterNotFoundAction") == "Deny",
        }
    }
}

impl ValidationAction {
    const ALL: [Self; 3] = [Self::Deny, Self::Warn, Self::Audit];

    /// The name in `validationActions`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Deny => "Deny",
            Self::Warn => "Warn",
            Self::Audit => "Audit",
        }
    }
}

impl PolicyPrograms {
    fn compile(spec: &Value, has_params: bool) -> Self {
        let compiler = &mut ExpressionCompiler::new(has_params);
        // Match conditions come first, because they cannot use variables.
        let conditions = MatchConditions::compile(spec, compiler);
        let variable = |variable: &Value| {
            let name = text(variable, "/name");
            Composited {
                name: name.to_owned(),
                program: compiler.declare_variable(name, text(variable, "/expression")),
            }
        };
        let variables: Vec<_> = list(spec, "/variables").iter().map(variable).collect();
        let validations: Vec<_> =
            list(spec, "/validations").iter().map(|item| CompiledValidation::new(item, compiler)).collect();
        let annotation = |item: &Value| {
            let expression = compile(compiler, ExpressionKind::AuditAnnotation, text(item, "/valueExpression"));
            (text(item, "/key").to_owned(), expression)
        };
        let annotations: Vec<_> = list(spec, "/auditAnnotations").iter().map(annotation).collect();
        let mutation = |item: &Value| {
            let (kind, pointer) = match text(item, "/patchType") {
                "JSONPatch" => (ExpressionKind::JsonPatch, "/jsonPatch/expression"),
                _ => (ExpressionKind::ApplyConfiguration, "/applyConfiguration/expression"),
            };
            (kind, compile(compiler, kind, text(item, pointer)))
        };
        let mutations: Vec<_> = list(spec, "/mutations").iter().map(mutation).collect();

        let expressions = validations
            .iter()
            .flat_map(|validation| std::iter::once(&validation.expression).chain(&validation.message_expression))
            .chain(annotations.iter().map(|(_, expression)| expression))
            .chain(mutations.iter().map(|(_, expression)| expression));
        let programs = expressions.map(|expression| &expression.program);
        let used = UsedInputs::of(programs.chain(variables.iter().map(|variable| &variable.program)));
        Self { conditions, variables, validations, annotations, mutations, used }
    }
}

impl CompiledValidation {
    fn new(validation: &Value, compiler: &mut ExpressionCompiler) -> Self {
        let message_expression = Some(text(validation, "/messageExpression")).filter(|source| !source.is_empty());
        Self {
            expression: compile(compiler, ExpressionKind::Condition, text(validation, "/expression")),
            message_expression: message_expression.map(|source| compile(compiler, ExpressionKind::Message, source)),
            message: text(validation, "/message").trim().to_owned(),
            reason: match text(validation, "/reason") {
                "Forbidden" => Reason::Forbidden,
                "Unauthorized" => Reason::Unauthorized,
                "RequestEntityTooLarge" => Reason::RequestEntityTooLarge,
                _ => Reason::Invalid,
            },
        }
    }
}

fn compile(compiler: &mut ExpressionCompiler, kind: ExpressionKind, source: &str) -> Expression {
    Expression { source: source.to_owned(), program: compiler.compile(kind, source) }
}

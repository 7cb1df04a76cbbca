//! Compiles the CEL expressions of admission policies and of webhooks' match conditions.
//!
//! Validation of a write, evaluation and type checking share these declarations, so an accepted expression also runs.
//! They are those of `apiserver/pkg/admission/plugin/cel` in Kubernetes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::LazyLock;

use shoal_cel::pattern::Patterns;
use shoal_cel::types::Type;
use shoal_cel::{CompileError, Env, Program};
use shoal_model::CollectTree as _;

/// The variables that every expression has.
static BASE: LazyLock<Env> = LazyLock::new(|| {
    Env::new()
        .variable("object", Type::Dyn)
        .variable("oldObject", Type::Dyn)
        .variable("request", request_type())
        .variable("namespaceObject", namespace_type())
});

/// The field that holds an expression. It decides the available variables and the result type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpressionKind {
    /// A match condition or a validation.
    Condition,
    Variable,
    Message,
    AuditAnnotation,
    ApplyConfiguration,
    JsonPatch,
}

/// Compiles the expressions of one policy or webhook configuration, whose regular expressions share their limits.
/// An expression sees the variables that were declared before it.
pub struct ExpressionCompiler {
    env: Env,
    variables: BTreeMap<String, Type>,
    patterns: Rc<RefCell<Patterns>>,
}

impl ExpressionCompiler {
    /// `has_params` is true for a policy with a `paramKind`.
    pub fn new(has_params: bool) -> Self {
        Self::with_env(BASE.clone(), has_params.then_some(Type::Dyn))
    }

    /// A compiler that checks `object`, `oldObject` and `params` against their schemas. It shares the regular
    /// expressions of `self`, but not the variables.
    #[must_use]
    pub fn typed(&self, object: Type, params: Option<Type>) -> Self {
        let env = BASE.clone().variable("object", object.clone()).variable("oldObject", object);
        Self { patterns: Rc::clone(&self.patterns), ..Self::with_env(env, params) }
    }

    /// # Errors
    /// Kubernetes' message if the expression does not compile or has the wrong result type.
    pub fn compile(&mut self, kind: ExpressionKind, source: &str) -> Result<Program, String> {
        let env = self.env_for(kind, source);
        let program = env.compile_with(source, &mut self.patterns.borrow_mut()).map_err(|error| match error {
            CompileError::Invalid(issues) => format!("compilation failed: {issues}"),
            CompileError::Instantiation(cause) => format!("program instantiation failed: {cause}"),
        })?;
        let allowed: &[&str] = match kind {
            ExpressionKind::Variable => return Ok(program),
            ExpressionKind::Condition => &["bool"],
            ExpressionKind::Message => &["string"],
            ExpressionKind::AuditAnnotation => &["string", "null_type"],
            ExpressionKind::ApplyConfiguration => &["Object"],
            ExpressionKind::JsonPatch => &["list(JSONPatch)"],
        };
        let actual = match program.result_type() {
            Type::Null => "null_type".to_owned(),
            other => other.to_string(),
        };
        match allowed {
            _ if allowed.contains(&actual.as_str()) => Ok(program),
            [only] => Err(format!("must evaluate to {only} but got {actual}")),
            _ => Err(format!("must evaluate to one of [{}] but got {actual}", allowed.join(" "))),
        }
    }

    /// Compiles an item of `variables`, and declares it even if it does not compile.
    ///
    /// # Errors
    /// As [`Self::compile`].
    pub fn declare_variable(&mut self, name: &str, source: &str) -> Result<Program, String> {
        let program = self.compile(ExpressionKind::Variable, source);
        let declared = program.as_ref().map_or(Type::Dyn, |program| variable_type(program.result_type()));
        self.variables.insert(name.to_owned(), declared);
        program
    }

    /// Like [`Self::compile`], for an expression that a client writes.
    pub(crate) fn validate(&mut self, kind: ExpressionKind, source: &str) -> Result<(), String> {
        self.compile(kind, source)?.check_regex_flags()
    }

    /// Like [`Self::declare_variable`], for an expression that a client writes.
    pub(crate) fn validate_variable(&mut self, name: &str, source: &str) -> Result<(), String> {
        self.declare_variable(name, source)?.check_regex_flags()
    }

    /// Returns the syntax and type errors of an expression, whatever its result type.
    pub fn issues(&self, source: &str) -> Option<String> {
        let env = self.env_for(ExpressionKind::Variable, source);
        env.check_with(source, &mut self.patterns.borrow_mut()).err().map(|error| error.to_string())
    }

    fn with_env(env: Env, params: Option<Type>) -> Self {
        let env = match params {
            Some(params) => env.variable("params", params),
            None => env,
        };
        Self { env, variables: BTreeMap::new(), patterns: Rc::default() }
    }

    fn env_for(&self, kind: ExpressionKind, source: &str) -> Env {
        let mut env = self.env.clone();
        if kind != ExpressionKind::Message {
            env = env
                .variable("authorizer", Type::Opaque("kubernetes.authorization.Authorizer"))
                .variable("authorizer.requestResource", Type::Opaque("kubernetes.authorization.ResourceCheck"));
        }
        if matches!(kind, ExpressionKind::ApplyConfiguration | ExpressionKind::JsonPatch) {
            env = env.mutation_types();
        }
        if self.variables.is_empty() {
            return env;
        }
        // Declaring only the names that occur in the source keeps a policy with many variables linear.
        let words: BTreeSet<&str> =
            source.split(|next: char| !next.is_ascii_alphanumeric() && next != '_').collect_tree();
        let used = words.into_iter().filter_map(|word| Some((word.to_owned(), self.variables.get(word)?.clone())));
        env.composited("variables", used.collect())
    }
}

/// As in Kubernetes, a variable keeps only scalar, list and map types.
fn variable_type(result: &Type) -> Type {
    match result {
        Type::List(item) => Type::list(variable_type(item)),
        Type::Map(key, value) => Type::map(variable_type(key), variable_type(value)),
        Type::Optional(_) | Type::Type(_) | Type::Opaque(_) | Type::Object(_) | Type::Param(_) | Type::Error => {
            Type::Dyn
        }
        scalar => scalar.clone(),
    }
}

/// An object type with the string fields `texts` and the fields `others`.
fn object(name: &str, texts: &[&'static str], others: Vec<(&'static str, Type)>) -> Type {
    Type::object(&format!("kubernetes.{name}"), texts.iter().map(|field| (*field, Type::String)).chain(others))
}

fn request_type() -> Type {
    let kind = object("GroupVersionKind", &["group", "version", "kind"], Vec::new());
    let resource = object("GroupVersionResource", &["group", "version", "resource"], Vec::new());
    let texts = Type::list(Type::String);
    let user = vec![("groups", texts.clone()), ("extra", Type::map(Type::String, texts))];
    let fields = vec![
        ("kind", kind.clone()),
        ("resource", resource.clone()),
        ("requestKind", kind),
        ("requestResource", resource),
        ("userInfo", object("UserInfo", &["username", "uid"], user)),
        ("dryRun", Type::Bool),
        ("options", Type::Dyn),
    ];
    object("AdmissionRequest", &["subResource", "requestSubResource", "name", "namespace", "operation"], fields)
}

fn namespace_type() -> Type {
    let labels = Type::map(Type::String, Type::String);
    let metadata = vec![
        ("labels", labels.clone()),
        ("annotations", labels),
        ("creationTimestamp", Type::Timestamp),
        ("deletionGracePeriodSeconds", Type::Int),
        ("deletionTimestamp", Type::Timestamp),
        ("generation", Type::Int),
        ("finalizers", Type::list(Type::String)),
    ];
    let names = ["name", "generateName", "namespace", "UID", "resourceVersion"];
    let transition = vec![("lastTransitionTime", Type::Timestamp)];
    let condition = object("NamespaceCondition", &["status", "type", "message", "reason"], transition);
    let fields = vec![
        ("metadata", object("NamespaceMetadata", &names, metadata)),
        ("spec", object("NamespaceSpec", &[], vec![("finalizers", Type::list(Type::String))])),
        ("status", object("NamespaceStatus", &["phase"], vec![("conditions", Type::list(condition))])),
    ];
    object("Namespace", &[], fields)
}

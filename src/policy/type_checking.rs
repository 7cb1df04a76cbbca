//! Checks the expressions of a `ValidatingAdmissionPolicy` against the schemas of the resources that it matches.
//!
//! The result is the policy's `status.typeChecking`. It has no effect on evaluation.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::definition::ParamKind;
use shoal_cel::types::Type;
use shoal_kube::admission_cel::ExpressionCompiler;
use shoal_kube::catalog::Catalog;
use shoal_kube::cel_types;
use shoal_kube::json::{list, text};
use shoal_model::CollectTree as _;

/// Maximum number of kinds that are checked, as in Kubernetes.
const MAX_KINDS: usize = 10;
/// Maximum number of combinations of group, version and resource that are looked up.
const MAX_LOOKUPS: usize = 1000;
/// With the next limit, this keeps the status well below the size limit of an object.
const MAX_WARNINGS: usize = 50;
const MAX_WARNING_BYTES: usize = 8 << 10;

/// Finds `CustomResourceDefinition` objects.
pub trait DefinitionLookup {
    fn by_plural(&self, group: &str, plural: &str) -> Option<Value>;
    fn by_kind(&self, group: &str, kind: &str) -> Option<Value>;
}

/// Returns the items of `status.typeChecking.expressionWarnings`.
pub fn expression_warnings(policy: &Value, definitions: &dyn DefinitionLookup) -> Vec<Value> {
    let params = ParamKind::of(policy).map(|kind| params_type(&kind, definitions).unwrap_or(Type::Dyn));
    let untyped = ExpressionCompiler::new(false);
    let mut compilers = Vec::new();
    for ((group, version, kind), object) in matched_kinds(policy, definitions) {
        let mut compiler = untyped.typed(object, params.clone());
        for variable in list(policy, "/spec/variables") {
            // As in Kubernetes, the errors of a variable are not reported, and its type is then dynamic.
            compiler.declare_variable(text(variable, "/name"), text(variable, "/expression")).ok();
        }
        compilers.push((format!("{group}/{version}, Kind={kind}"), compiler));
    }
    let check = |index: usize, validation: &Value, field: &str| {
        let source = validation.get(field)?.as_str().filter(|source| !source.is_empty())?;
        let issues =
            compilers.iter().filter_map(|(kind, compiler)| Some(format!("{kind}: {}\n", compiler.issues(source)?)));
        let mut warning = issues.collect::<Vec<_>>().join("\n");
        warning.truncate(warning.floor_char_boundary(MAX_WARNING_BYTES));
        let reference = format!("spec.validations[{index}].{field}");
        (!warning.is_empty()).then(|| json!({ "fieldRef": reference, "warning": warning }))
    };
    let validations = list(policy, "/spec/validations").iter().enumerate();
    let warnings = validations.flat_map(|(index, validation)| {
        ["expression", "messageExpression"].map(|field| check(index, validation, field))
    });
    warnings.flatten().take(MAX_WARNINGS).collect()
}

/// The kinds that the rules name without a wildcard, by group, version and kind.
fn matched_kinds<'p>(
    policy: &'p Value,
    definitions: &dyn DefinitionLookup,
) -> BTreeMap<(&'p str, &'p str, String), Type> {
    let named = list(policy, "/spec/matchConstraints/resourceRules").iter().flat_map(|rule| {
        let names = move |pointer| list(rule, pointer).iter().filter_map(Value::as_str);
        let versions =
            names("/apiGroups").flat_map(move |group| names("/apiVersions").map(move |version| (group, version)));
        versions.flat_map(move |(group, version)| names("/resources").map(move |plural| (group, version, plural)))
    });
    let typed = named.take(MAX_LOOKUPS).filter_map(|(group, version, plural)| {
        if let Some(resource) = Catalog::built_in().find(group, version, plural) {
            let object = cel_types::builtin_type(group, version, resource.kind)?;
            return Some(((group, version, resource.kind.to_owned()), object));
        }
        let definition = definitions.by_plural(group, plural)?;
        let object = cel_types::custom_type(&definition, version)?;
        Some(((group, version, text(&definition, "/spec/names/kind").to_owned()), object))
    });
    typed.take(MAX_KINDS).collect_tree()
}

fn params_type(kind: &ParamKind, definitions: &dyn DefinitionLookup) -> Option<Type> {
    let (group, version) = kind.api_version.split_once('/').unwrap_or(("", &kind.api_version));
    cel_types::builtin_type(group, version, &kind.kind)
        .or_else(|| cel_types::custom_type(&definitions.by_kind(group, &kind.kind)?, version))
}

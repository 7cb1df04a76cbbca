//! The CEL selectors of DeviceClasses and ResourceClaims: their environment, their validation and their evaluation.
//!
//! The environment is that of `k8s.io/dynamic-resource-allocation/cel`: Kubernetes' base environment, `cel.bind`, and
//! the variable `device`.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use k8s_openapi::api::resource::v1::{Device, DeviceAttribute};

use shoal_cel::library::{QUANTITY_TYPE, parse_quantity, parse_semver};
use shoal_cel::types::{DeclField, DeclKind, DeclType, ObjectType};
use shoal_cel::value::{Key, Map};
use shoal_cel::{Activation, Budget, CheckedAst, CompileError, Env, PER_CALL_LIMIT, Patterns, Program, Type, Value};
use shoal_model::CollectTree as _;

/// The maximum length of an expression, in bytes.
pub const MAX_LENGTH: usize = 10 * 1024;

const VARIABLE: &str = "device";
/// The sizes that the API allows, from which costs are estimated.
const MAX_ENTRIES: u64 = 32;
const MAX_DRIVER_LENGTH: u64 = 63;
const MAX_VALUE_LENGTH: u64 = 64;

const MISSING_KEY_HINT: &str = "consider using CEL optional chaining (.? followed by orValue()) or guarding the check \
                                with has() for optional fields";

static DECLARATION: LazyLock<DeclType> = LazyLock::new(declare_device);
static ENV: LazyLock<Env> = LazyLock::new(|| Env::new().bindings().variable(VARIABLE, DECLARATION.cel_type.clone()));

/// A compiled selector.
#[derive(Debug)]
pub struct DeviceSelector {
    program: Program,
}

/// The value of the variable `device`.
#[derive(Debug)]
pub struct SelectorInput(Value<'static>);

/// Why an expression is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectorError {
    #[error("may not be more than {MAX_LENGTH} bytes")]
    TooLong,
    /// The expression does not compile, or its result is not a boolean.
    #[error("{0}")]
    Invalid(String),
    /// The estimated cost exceeds the limit of one evaluation.
    #[error("too complex, exceeds cost limit")]
    TooComplex,
}

impl DeviceSelector {
    /// Checks an expression that a client writes.
    pub fn validate(expression: &str) -> Result<(), SelectorError> {
        let (_, checked) = Self::build(expression)?;
        if checked.estimated_cost(Some(&DECLARATION)) > PER_CALL_LIMIT {
            return Err(SelectorError::TooComplex);
        }
        Ok(())
    }

    /// Compiles a stored expression. Its cost is limited at run time only.
    pub fn compile(expression: &str) -> Result<Self, SelectorError> {
        Self::build(expression).map(|(selector, _)| selector)
    }

    /// Returns whether the device matches or why the evaluation failed, and the cost in CEL units.
    pub fn evaluate(&self, device: &SelectorInput) -> (Result<bool, String>, u64) {
        let mut activation = Activation::new();
        activation.bind(VARIABLE, device.0.clone());
        // The budget exceeds the limit of one evaluation, so that the error names the limit.
        let mut budget = Budget::new(2 * PER_CALL_LIMIT);
        let outcome = self.program.evaluate(&activation, &mut budget);
        let is_fatal = outcome.as_ref().is_err_and(shoal_cel::EvalError::is_fatal);
        let outcome = match outcome.map_err(|error| error.to_string()) {
            Ok(Value::Bool(matches)) => Ok(matches),
            Ok(other) => Err(format!("CEL result of type {} could not be converted to bool", other.type_name())),
            Err(error) if error.contains("no such key:") => Err(format!("{error}. {MISSING_KEY_HINT}")),
            Err(error) => Err(error),
        };
        (outcome, if is_fatal { PER_CALL_LIMIT } else { budget.used() })
    }

    fn build(expression: &str) -> Result<(Self, CheckedAst), SelectorError> {
        if expression.len() > MAX_LENGTH {
            return Err(SelectorError::TooLong);
        }
        let invalid = |error| match error {
            CompileError::Invalid(cause) => SelectorError::Invalid(format!("compilation failed: {cause}")),
            CompileError::Instantiation(cause) => {
                SelectorError::Invalid(format!("program instantiation failed: {cause}"))
            }
        };
        let mut patterns = Patterns::default();
        let checked = ENV.check_with(expression, &mut patterns).map_err(invalid)?;
        let result = checked.result_type();
        if !matches!(result, Type::Bool | Type::Dyn) {
            return Err(SelectorError::Invalid(format!("must evaluate to bool or the unknown type, not {result}")));
        }
        let program = ENV.plan(&checked, &mut patterns).map_err(invalid)?;
        Ok((Self { program }, checked))
    }
}

impl SelectorInput {
    /// Converts a device of a ResourceSlice. The error names the attribute or capacity that has no valid value.
    pub fn new(driver: &str, device: &Device) -> Result<Self, String> {
        let attributes = device.attributes.iter().flatten().map(|(name, attribute)| {
            attribute_value(attribute).map(|value| (name, value)).map_err(|error| format!("attribute {name}: {error}"))
        });
        let capacity = device.capacity.iter().flatten().map(|(name, capacity)| {
            let value = parse_quantity(&capacity.value.0);
            value.map(|value| (name, value)).map_err(|error| format!("capacity {name}: {error}"))
        });
        let fields = [
            ("driver", Value::from(driver.to_owned())),
            ("allowMultipleAllocations", Value::Bool(device.allow_multiple_allocations == Some(true))),
            ("attributes", by_domain(driver, attributes.collect::<Result<_, _>>()?)),
            ("capacity", by_domain(driver, capacity.collect::<Result<_, _>>()?)),
        ];
        Ok(Self(Value::Map(entries(fields).into())))
    }
}

/// Checks the value of a version attribute, which follows semver 2.0.0.
pub fn validate_version(version: &str) -> Result<(), String> {
    parse_semver(version).map(drop)
}

fn attribute_value(attribute: &DeviceAttribute) -> Result<Value<'static>, String> {
    if let Some(version) = &attribute.version {
        return parse_semver(version).map_err(|error| format!("parse semantic version: {error}"));
    }
    let scalar = attribute.int.map(Value::Int).or(attribute.bool.map(Value::Bool));
    scalar.or_else(|| attribute.string.clone().map(Value::from)).ok_or_else(|| "unsupported attribute value".into())
}

/// Groups values by the domain of their names. A name without a domain is in that of the driver, and an unknown
/// domain reads as an empty map.
fn by_domain(driver: &str, values: Vec<(&String, Value<'static>)>) -> Value<'static> {
    let mut domains: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (name, value) in values {
        let (domain, id) = name.split_once('/').unwrap_or((driver, name));
        domains.entry(domain).or_default().push((id, value));
    }
    let domains = domains.into_iter().map(|(domain, values)| (domain, Value::Map(entries(values).into())));
    Value::Map(Map::with_default(entries(domains), Value::Map(BTreeMap::new().into())))
}

fn entries<'n>(values: impl IntoIterator<Item = (&'n str, Value<'static>)>) -> BTreeMap<Key<'static>, Value<'static>> {
    values
        .into_iter()
        .filter_map(|(name, value)| Some((Key::new(&Value::from(name.to_owned()))?, value)))
        .collect_tree()
}

fn declare_device() -> DeclType {
    let sized = |cel_type, kind, max_elements| DeclType {
        cel_type,
        kind,
        nullable: false,
        max_elements,
        min_serialized_size: 1,
    };
    let map = |values: DeclType| {
        sized(Type::map(Type::String, values.cel_type.clone()), DeclKind::Map(Arc::new(values)), MAX_ENTRIES)
    };
    let fields = [
        ("driver", sized(Type::String, DeclKind::String, MAX_DRIVER_LENGTH)),
        ("allowMultipleAllocations", sized(Type::Bool, DeclKind::Bool, 1)),
        ("attributes", map(map(sized(Type::Dyn, DeclKind::Dyn, MAX_VALUE_LENGTH)))),
        ("capacity", map(map(sized(QUANTITY_TYPE, DeclKind::Dyn, 1)))),
    ];
    let fields =
        fields.map(|(name, decl)| DeclField { name: name.into(), escaped: Some(name.into()), decl: Arc::new(decl) });
    let object = Arc::new(ObjectType::new("kubernetes.DRADevice", fields.into()));
    sized(Type::Object(Arc::clone(&object)), DeclKind::Object(object), 0)
}

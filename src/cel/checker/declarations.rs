//! The variables and type names that an expression may use.

use std::collections::BTreeMap;

use crate::types::Type;

/// The variables of an environment.
#[derive(Debug, Clone, Default)]
pub struct Declarations {
    variables: BTreeMap<String, Type>,
    has_mutation_types: bool,
}

impl Declarations {
    /// Declares a variable, or replaces its type. The name may contain dots.
    pub fn variable(&mut self, name: &str, declared: Type) {
        self.variables.insert(name.to_owned(), declared);
    }

    /// Declares a variable whose fields are the results of other expressions, as a policy's `variables` are.
    pub fn composited(&mut self, name: &str, fields: Vec<(String, Type)>) {
        let fields = fields.iter().map(|(name, field)| (name.as_str(), erase(field)));
        self.variable(name, Type::object("kubernetes.variables", fields));
    }

    /// Declares `JSONPatch`, `Object`, and `Object` followed by any path.
    pub fn mutation_types(&mut self) {
        self.has_mutation_types = true;
    }

    pub fn has_mutation_types(&self) -> bool {
        self.has_mutation_types
    }

    /// Returns the type of a variable or of a type name.
    pub fn lookup(&self, name: &str) -> Option<Type> {
        let name = name.strip_prefix('.').unwrap_or(name);
        let type_name = || type_constant(name).or_else(|| self.mutation_type(name)).map(Type::type_of);
        self.variables.get(name).cloned().or_else(type_name)
    }

    fn mutation_type(&self, name: &str) -> Option<Type> {
        if !self.has_mutation_types {
            return None;
        }
        if name == "JSONPatch" {
            let fields = [("op", Type::String), ("from", Type::String), ("path", Type::String), ("value", Type::Dyn)];
            return Some(Type::object(name, fields));
        }
        (name == "Object" || name.starts_with("Object.")).then(|| Type::open_object(name))
    }
}

/// Returns the type that an identifier such as `int` names.
pub fn type_constant(name: &str) -> Option<Type> {
    Some(match name {
        "bool" => Type::Bool,
        "bytes" => Type::Bytes,
        "double" => Type::Double,
        "int" => Type::Int,
        "uint" => Type::Uint,
        "string" => Type::String,
        "null_type" => Type::Null,
        "list" => Type::list(Type::Dyn),
        "map" => Type::map(Type::Dyn, Type::Dyn),
        "type" => Type::Opaque("type"),
        "optional_type" => Type::optional(Type::Dyn),
        "google.protobuf.Duration" => Type::Duration,
        "google.protobuf.Timestamp" => Type::Timestamp,
        "net.IP" => Type::Opaque("net.IP"),
        "net.CIDR" => Type::Opaque("net.CIDR"),
        _ => return None,
    })
}

/// Kubernetes keeps only the scalar, list and map types of a composited variable (`convertCelTypeToDeclType`).
fn erase(of: &Type) -> Type {
    match of {
        Type::List(item) => Type::list(erase(item)),
        Type::Map(key, value) => Type::map(erase(key), erase(value)),
        Type::Optional(_) | Type::Type(_) | Type::Opaque(_) | Type::Object(_) | Type::Param(_) | Type::Error => {
            Type::Dyn
        }
        scalar => scalar.clone(),
    }
}

//! The CEL types of whole objects, for type checking admission policies.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use shoal_cel::schema::{declare, escape};
use shoal_cel::types::{DeclField, DeclType, ObjectType, Type};

use crate::catalog::Catalog;
use crate::json::{at, list, text};
use crate::schema::{self, Leaf, Node};

/// Returns the type of a built-in kind, or `None` if there is no such kind.
pub fn builtin_type(group: &str, version: &str, kind: &str) -> Option<Type> {
    let row = Catalog::built_in().served(group, version).find(|row| row.kind == kind)?;
    Some(object_type(schema::type_of(row.type_name)?, &mut BTreeMap::new()))
}

/// Returns the type of a version of a CustomResourceDefinition, or `None` if the version has no schema.
pub fn custom_type(definition: &Value, version: &str) -> Option<Type> {
    let entry = list(definition, "/spec/versions").iter().find(|entry| text(entry, "/name") == version)?;
    let declared = declare(at(entry, "/schema/openAPIV3Schema"), text(definition, "/spec/names/kind"), true)?;
    let Type::Object(object) = &declared.cel_type else { return None };
    // Admission sees all of the metadata, not only the names that validation rules see.
    let metadata = schema::type_of("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta")?;
    let mut fields: Vec<DeclField> =
        object.fields().iter().filter(|field| &*field.name != "metadata").cloned().collect();
    fields.push(field("metadata", object_type(metadata, &mut BTreeMap::new())));
    Some(Type::Object(Arc::new(ObjectType::new(object.name(), fields))))
}

fn object_type(of: &'static schema::Type, known: &mut BTreeMap<&'static str, Type>) -> Type {
    if let Some(known) = known.get(&*of.name) {
        return known.clone();
    }
    // A type that contains itself, as JSONSchemaProps does, is dynamic at that place.
    known.insert(&of.name, Type::Dyn);
    let fields = of.fields().map(|entry| field(entry.name(), node_type(&entry.node, known))).collect();
    let object = Type::Object(Arc::new(ObjectType::new(&of.name, fields)));
    known.insert(&of.name, object.clone());
    object
}

fn node_type(node: &Node, known: &mut BTreeMap<&'static str, Type>) -> Type {
    match node {
        Node::Object(id) => schema::type_by_id(*id).map_or(Type::Dyn, |of| object_type(of, known)),
        Node::List(item) => Type::list(node_type(item, known)),
        Node::Map(value) => Type::map(Type::String, node_type(value, known)),
        Node::Leaf(Leaf::String) => Type::String,
        Node::Leaf(Leaf::Bytes) => Type::Bytes,
        Node::Leaf(Leaf::Bool) => Type::Bool,
        Node::Leaf(Leaf::Int32 | Leaf::Int64) => Type::Int,
        Node::Leaf(Leaf::Float) => Type::Double,
        Node::Leaf(Leaf::Time | Leaf::MicroTime) => Type::Timestamp,
        Node::Leaf(Leaf::Quantity | Leaf::IntOrString | Leaf::AnyObject | Leaf::Any) => Type::Dyn,
    }
}

fn field(name: &str, of: Type) -> DeclField {
    DeclField { name: name.into(), escaped: escape(name).map(Box::from), decl: Arc::new(DeclType::of(of)) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shoal_cel::Env;

    use super::*;

    #[test]
    fn kinds_have_cel_types() {
        let schema = json!({"type": "object", "properties": {"size": {"type": "integer"}}});
        let version = json!({"name": "v1", "schema": {"openAPIV3Schema": schema}});
        let definition = json!({"spec": {"names": {"kind": "Widget"}, "versions": [version]}});
        let deployment = builtin_type("apps", "v1", "Deployment");
        let widget = custom_type(&definition, "v1");
        let recursive = builtin_type("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
        for (kind, source, expected) in [
            (&deployment, "object.spec.replicas > '1'", "no matching overload for '_>_' applied to '(int, string)'"),
            (&deployment, "object.spec.nothing", "undefined field 'nothing'"),
            (&deployment, "object.spec.template.spec.containers.map(c, c.image)", "list(string)"),
            (&deployment, "object.metadata.namespace", "string"),
            (&widget, "object.size", "int"),
            (&widget, "object.metadata.labels", "map(string, string)"),
            (&recursive, "object.spec.versions[0].schema.openAPIV3Schema.not", "dyn"),
        ] {
            let compiled = Env::new().variable("object", kind.clone().unwrap()).compile(source);
            let found = compiled.map_or_else(|error| error.to_string(), |program| program.result_type().to_string());
            assert!(found.contains(expected), "{source}: {found}");
        }
        assert!(builtin_type("apps", "v2", "Deployment").is_none() && custom_type(&definition, "v2").is_none());
    }
}

//! The version 3 documents: an index, and one for each group and version.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::LazyLock;

use ring::digest::{Context, Digest, SHA256};
use serde_json::{Map, Value, json};

use super::operations::{self, ApiOperation, Path};
use super::parameters::{Parameter, ParameterLocation};
use super::types::{self, Dialect, META};
use super::v2::{MEDIA, STREAMS, meaning};
use crate::VERSION;
use crate::catalog::Catalog;
use crate::json::set;
use shoal_model::CollectTree as _;

/// A digest of the documents of all built-in resources, and of this release's version. It stands for the way in which
/// this binary renders documents.
static BUILT_IN_DIGEST: LazyLock<Digest> = LazyLock::new(|| {
    let catalog = Catalog::built_in();
    let all = types::all(catalog, Dialect::V3);
    let mut context = Context::new(&SHA256);
    context.update(env!("CARGO_PKG_VERSION").as_bytes());
    for (group, version) in types::every_version(catalog) {
        context.update(build(catalog, &all, group, version).unwrap_or_default().to_string().as_bytes());
    }
    context.finish()
});

/// `/openapi/v3`: the URL of each document, with a hash that changes with its content. No document of a custom resource
/// is built for it.
pub fn index(catalog: &Catalog) -> Value {
    let entry = |(group, version): (&'static str, &'static str)| {
        let place = operations::root(group, version).trim_start_matches('/').to_owned();
        let url = format!("/openapi/v3/{place}?hash={}", hash(&place, &catalog.fingerprint(group, version)));
        (place, json!({ "serverRelativeURL": url }))
    };
    let paths: Map<String, Value> = types::every_version(catalog).into_iter().map(entry).collect_tree();
    json!({ "paths": paths })
}

/// The document at `/openapi/v3/{place}`, e.g. `api/v1`, `apis/apps/v1`; `None` where nothing is served there.
pub fn document(catalog: &Catalog, place: &str) -> Option<Value> {
    let served = types::every_version(catalog).into_iter();
    let (group, version) = served
        .into_iter()
        .find(|(group, version)| operations::root(group, version).trim_start_matches('/') == place)?;
    // As in Kubernetes, a document does not depend on the custom resources of other groups and versions.
    let catalog = catalog.narrowed(group, version);
    build(&catalog, &types::all(&catalog, Dialect::V3), group, version)
}

fn build(catalog: &Catalog, all: &Map<String, Value>, group: &str, version: &str) -> Option<Value> {
    let rows: Vec<_> = catalog.served(group, version).collect();
    rows.first()?;
    let mut paths = Map::new();
    for path in rows.iter().flat_map(|row| operations::of(row)) {
        paths.insert(path.template.clone(), self::path(&path));
    }
    let list = format!("{}/", operations::root(group, version));
    paths.insert(list, resource_list(group, version));
    let paths = Value::Object(paths);
    let mut roots = BTreeSet::new();
    types::mentioned(&paths, &mut |name| {
        roots.insert(name.to_owned());
    });
    Some(json!({
        "openapi": "3.0.0",
        "info": { "title": "Kubernetes", "version": VERSION },
        "paths": paths,
        "components": {
            "schemas": types::reachable(all, roots),
            "securitySchemes": {
                "BearerToken": { "description": "A bearer token.", "type": "apiKey", "name": "authorization", "in": "header" },
            },
        },
    }))
}

fn hash(place: &str, fingerprint: &[u8]) -> String {
    let digest = ring::digest::digest(&SHA256, &[BUILT_IN_DIGEST.as_ref(), fingerprint, place.as_bytes()].concat());
    digest.as_ref().iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02X}");
        text
    })
}

fn path(path: &Path) -> Value {
    let mut item = Map::new();
    for operation in &path.operations {
        item.insert(operation.method.into(), self::operation(operation));
    }
    item.insert("parameters".into(), path.parameters.iter().map(parameter).collect());
    Value::Object(item)
}

fn content(media: &[&str], schema: &Value) -> Value {
    media.iter().map(|media| ((*media).to_owned(), json!({ "schema": schema }))).collect_tree::<Map<_, _>>().into()
}

fn operation(operation: &ApiOperation) -> Value {
    let (group, version, kind) = &operation.kind;
    let mut rendered = json!({
        "description": operation.description,
        "operationId": operation.id,
        "tags": [operation.tag],
        "responses": responses(operation),
        "x-kubernetes-action": operation.action,
        "x-kubernetes-group-version-kind": { "group": group, "version": version, "kind": kind },
    });
    if !operation.parameters.is_empty() {
        set(&mut rendered, "parameters", operation.parameters.iter().map(parameter).collect::<Value>());
    }
    if let Some((type_name, required)) = &operation.body {
        let media = operation.consumes;
        let mut body = json!({ "content": content(media, &Dialect::V3.reference(type_name)) });
        if *required {
            set(&mut body, "required", true);
        }
        set(&mut rendered, "requestBody", body);
    }
    rendered
}

fn responses(operation: &ApiOperation) -> Value {
    let mut media: Vec<&str> = MEDIA.to_vec();
    if operation.streams {
        media.extend(STREAMS);
    }
    let content = match &operation.answer {
        Some(type_name) => self::content(&media, &Dialect::V3.reference(type_name)),
        None => self::content(
            &[if operation.action == "connect" { "*/*" } else { "text/plain" }],
            &json!({ "type": "string" }),
        ),
    };
    let mut responses = Map::new();
    for code in operation.codes {
        responses.insert((*code).into(), json!({ "description": meaning(code), "content": content }));
    }
    responses.insert("401".into(), json!({ "description": "Unauthorized" }));
    Value::Object(responses)
}

fn parameter(parameter: &Parameter) -> Value {
    let place = if parameter.place == ParameterLocation::Path { "path" } else { "query" };
    let mut rendered = json!({
        "name": parameter.name, "in": place, "description": parameter.description,
        "schema": { "type": parameter.kind, "uniqueItems": true },
    });
    if parameter.place == ParameterLocation::Path {
        set(&mut rendered, "required", true);
    }
    rendered
}

fn resource_list(group: &str, version: &str) -> Value {
    let part = operations::id_part(group, version);
    json!({ "get": {
        "description": "resources of a version",
        "operationId": format!("get{part}APIResources"),
        "responses": {
            "200": { "description": "OK", "content": content(&MEDIA, &Dialect::V3.reference(&format!("{META}.APIResourceList"))) },
            "401": { "description": "Unauthorized" },
        },
    } })
}

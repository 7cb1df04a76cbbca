//! Combines override files, `include` and `extends`. Mappings are merged and lists are appended.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::canonical;
use super::node::{ComposeNode, Data, MergeTag, NODE_BYTES};
use super::paths::{self, Scope};
use super::reader::ProjectReader;
use crate::project::Diagnostic;

/// The longest chain of `include` or of `extends`.
const MAX_CHAIN: usize = 32;

/// Merges documents in order. `chain` has the files that include them.
pub(super) fn merge_documents(
    reader: &mut ProjectReader,
    documents: Vec<ComposeNode>,
    scope: Scope<'_>,
    chain: &[String],
) -> Result<ComposeNode, Diagnostic> {
    let mut root = ComposeNode::default();
    for mut document in documents {
        canonical::rewrite(reader, &mut document, scope)?;
        let mut combined = ComposeNode::new(&document.source, serde_json::json!({}));
        // If two included projects define a service, Compose gives the first one precedence.
        for include in document.remove("include").unwrap_or_default().items().iter().rev() {
            let chain = extend_chain(chain, document.source.file.to_string(), include, "include")?;
            merge(&mut combined, load_include(reader, include, scope, &chain)?, &[]);
        }
        merge(&mut combined, document, &[]);
        let written = combined.at("services").clone();
        for (name, _) in written.entries() {
            combined.mapping("services").insert(name, resolve_extends(reader, &written, name, scope, &[])?);
        }
        merge(&mut root, combined, &[]);
    }
    apply_tags(&mut root);
    for build in root.select("services.*.build") {
        build.or_insert("context", scope.directory.to_string_lossy().into());
    }
    Ok(root)
}

/// Removes the list items that have the identity of an earlier one. The last value takes the first position.
pub(super) fn deduplicate(list: &mut ComposeNode, identity: &dyn Fn(&ComposeNode) -> String) {
    let Data::List(items) = &mut list.data else { return };
    let mut positions = BTreeMap::new();
    for item in std::mem::take(items) {
        let position = *positions.entry(identity(&item)).or_insert(items.len());
        match items.get_mut(position) {
            Some(earlier) => *earlier = item,
            None => items.push(item),
        }
    }
}

fn load_include(
    reader: &mut ProjectReader,
    include: &ComposeNode,
    outer: Scope<'_>,
    chain: &[String],
) -> Result<ComposeNode, Diagnostic> {
    let files = include.at("path").items();
    let first = files.first().ok_or_else(|| include.source.diagnostic("include: path is required"))?;
    let directory = include.get("project_directory").map_or(parent_of(first), |directory| Path::new(directory.text()));
    let mut env_files: Vec<PathBuf> = include.at("env_file").items().iter().map(|file| file.text().into()).collect();
    if env_files.is_empty() {
        env_files.extend(paths::default_env_file(directory));
    }
    let mut variables = outer.variables.clone();
    reader.charge(variables.values().map(|value| NODE_BYTES + value.len()).sum(), &include.source)?;
    reader.add_variables(&env_files, &include.source, &mut variables)?;
    let mut documents = Vec::new();
    for file in files {
        documents.extend(read_local(reader, file)?);
    }
    let mut project = merge_documents(reader, documents, Scope { directory, variables: &variables }, chain)?;
    project.retain(&mut |key, _| !key.starts_with("x-") && !matches!(key, "name" | "version"));
    for (_, resource) in project.at("secrets").entries().chain(project.at("configs").entries()) {
        if let Some((name, value)) = variables.get_key_value(resource.at("environment").text())
            && reader.included_variables.entry(name.clone()).or_insert_with(|| value.clone()) != value
        {
            return Err(resource.source.diagnostic(format!("included projects set different values for {name}")));
        }
    }
    Ok(project)
}

/// Returns a service merged over the services that it extends.
fn resolve_extends(
    reader: &mut ProjectReader,
    services: &ComposeNode,
    name: &str,
    scope: Scope<'_>,
    chain: &[String],
) -> Result<ComposeNode, Diagnostic> {
    let mut service = services.get(name).cloned().unwrap_or_default();
    reader.charge(service.size_bytes(), &service.source)?;
    let Some(extends) = service.remove("extends").filter(|extends| !extends.is_null()) else { return Ok(service) };
    let chain = extend_chain(chain, format!("{name} ({})", service.source), &extends, "extends")?;
    let mut other = ComposeNode::default();
    let services = match extends.get("file") {
        None => services,
        Some(file) => {
            for mut document in read_local(reader, file)? {
                canonical::rewrite(reader, &mut document, Scope { directory: parent_of(file), ..scope })?;
                merge(&mut other, document, &[]);
            }
            other.at("services")
        }
    };
    let base_name = extends.at("service").text();
    if services.get(base_name).is_none() {
        return Err(extends.source.diagnostic(format!("services.{name}.extends: undefined service {base_name:?}")));
    }
    let mut base = resolve_extends(reader, services, base_name, scope, &chain)?;
    apply_tags(&mut base);
    let (source, tag) = (service.source.clone(), service.tag.take());
    merge(&mut base, service, &["services", name]);
    Ok(ComposeNode { source, tag, ..base })
}

/// Tags stay in the result, because they also apply to the files that it is merged over.
fn merge(base: &mut ComposeNode, mut over: ComposeNode, path: &[&str]) {
    let is_replaced = match path {
        ["services", _, "command" | "entrypoint"] | ["services", _, "healthcheck", "test"] => true,
        ["services", _, "logging"] => {
            base.get("driver").zip(over.get("driver")).is_some_and(|(old, new)| old.text() != new.text())
        }
        _ => false,
    };
    if is_replaced || over.tag.is_some() || base.tag == Some(MergeTag::Reset) {
        *base = over;
        return;
    }
    match (&mut base.data, &mut over.data) {
        (Data::Map(fields), Data::Map(overrides)) => {
            for (key, value) in std::mem::take(overrides) {
                merge(fields.entry(key.clone()).or_default(), value, &[path, &[&key]].concat());
            }
        }
        (Data::List(items), Data::List(more)) => items.append(more),
        (Data::Map(_) | Data::List(_), Data::Null) => {}
        _ => *base = over,
    }
}

/// Removes the values with `!reset`, and all tags.
fn apply_tags(node: &mut ComposeNode) {
    node.retain(&mut |_, child| {
        apply_tags(child);
        child.tag.take() != Some(MergeTag::Reset)
    });
}

fn extend_chain(chain: &[String], link: String, node: &ComposeNode, key: &str) -> Result<Vec<String>, Diagnostic> {
    if chain.contains(&link) {
        return Err(node.source.diagnostic(format!("{key} cycle: {} -> {link}", chain.join(" -> "))));
    }
    if chain.len() >= MAX_CHAIN {
        return Err(node.source.diagnostic(format!("{key} is nested more than {MAX_CHAIN} levels deep")));
    }
    Ok([chain, &[link]].concat())
}

fn read_local(reader: &mut ProjectReader, file: &ComposeNode) -> Result<Vec<ComposeNode>, Diagnostic> {
    if paths::is_remote(file.text()) {
        return Err(file
            .source
            .diagnostic("remote Compose files are not supported; download the file and name its path"));
    }
    reader.read_documents(Path::new(file.text()), &file.source)
}

fn parent_of(file: &ComposeNode) -> &Path {
    Path::new(file.text()).parent().unwrap_or(Path::new(""))
}

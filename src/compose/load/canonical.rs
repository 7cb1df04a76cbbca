//! Checks a document against the schema and rewrites it to the long syntax, so that merging sees only one notation.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::node::{ComposeNode, Data, MergeTag};
use super::paths::{self, Scope};
use super::reader::ProjectReader;
use super::schema::{self, KeyShape};
use super::{short, units};
use crate::project::Diagnostic;

/// Limits the keys that every message about a nested value repeats.
const MAX_KEY_BYTES: usize = 1024;

struct Rewriter<'a> {
    reader: &'a mut ProjectReader,
    scope: Scope<'a>,
}

/// Interpolates and rewrites one document.
pub(super) fn rewrite(
    reader: &mut ProjectReader,
    document: &mut ComposeNode,
    scope: Scope<'_>,
) -> Result<(), Diagnostic> {
    reader.interpolate(document, scope.variables)?;
    let mut rewriter = Rewriter { reader, scope };
    rewriter.rewrite(document, &schema::PROJECT, "").map_err(|mut error| {
        // An empty substitution is the likely cause of an invalid value on the same line.
        if let Some(unset) = rewriter.reader.unset_variables.iter().find(|unset| unset.source == error.source) {
            error.message = format!("{}: {}", error.message, unset.message);
        }
        error
    })?;
    for mount in document.select("services.*.volumes.*") {
        if mount.at("type").text() == "bind" {
            rewriter.resolve_bind(mount, "source")?;
        }
    }
    for volume in document.select("volumes.*") {
        if volume.at("driver").text() == "local" && volume.at("driver_opts.o").text() == "bind" {
            rewriter.resolve_bind(volume, "driver_opts.device")?;
        }
    }
    for dependency in document.select("services.*.depends_on.*") {
        if dependency.is_null() {
            dependency.set(json!({"condition": "service_started", "required": true}));
        }
    }
    Ok(())
}

/// Removes the fields that Compose does not print: false, zero and empty ones. Returns whether the node is such a value.
pub(super) fn omit_empty(node: &mut ComposeNode, shape: &KeyShape) -> bool {
    match shape {
        KeyShape::Record(fields) => {
            node.retain(&mut |key, child| !find_field(fields, key).is_some_and(|shape| omit_empty(child, shape)));
            false
        }
        KeyShape::Kept(inner) => {
            omit_empty(node, inner);
            false
        }
        KeyShape::List(inner) | KeyShape::Map(inner) | KeyShape::Names(inner) | KeyShape::Labels(inner) => {
            for child in node.select("*") {
                omit_empty(child, inner);
            }
            node.select("*").is_empty()
        }
        KeyShape::Environment | KeyShape::Hosts => node.select("*").is_empty(),
        KeyShape::ScalarOr(inner, _) if matches!(node.data, Data::Scalar(_)) => omit_empty(node, inner),
        KeyShape::Short(_, inner) | KeyShape::ScalarOr(_, inner) => omit_empty(node, inner),
        KeyShape::Scalar(_) | KeyShape::Bytes => matches!(node.scalar_text().as_deref(), Some("0" | "0s" | "false")),
        KeyShape::Command => false,
        KeyShape::Text | KeyShape::Choice(_) | KeyShape::FileMode | KeyShape::Path | KeyShape::Context => {
            node.text().is_empty()
        }
    }
}

impl Rewriter<'_> {
    fn rewrite(&mut self, node: &mut ComposeNode, shape: &KeyShape, path: &str) -> Result<(), Diagnostic> {
        if node.is_null() {
            return Ok(());
        }
        match (shape, node.scalar_text()) {
            (KeyShape::Kept(inner), _)
            | (KeyShape::ScalarOr(inner, _), Some(_))
            | (KeyShape::ScalarOr(_, inner) | KeyShape::Short(_, inner), None) => self.rewrite(node, inner, path),
            (KeyShape::Short(expand, inner), Some(text)) => {
                node.set(expand(&text).map_err(|expected| error(node, path, &mismatch(expected, &text)))?);
                self.reader.charge(node.size_bytes(), &node.source)?;
                match (&node.data, inner) {
                    (Data::List(_), KeyShape::Record(_)) => self.rewrite_list(node, inner, path),
                    _ => self.rewrite(node, inner, path),
                }
            }
            (KeyShape::List(inner), _) => self.rewrite_list(node, inner, path),
            (KeyShape::Hosts, _) => self.rewrite_hosts(node, path),
            (KeyShape::Command, None) => self.rewrite_list(node, &KeyShape::Text, path),
            (KeyShape::Command, Some(line)) => {
                let (words, operator) = short::split_words(&line)
                    .ok_or_else(|| error(node, path, "a quote or parenthesis is not closed"))?;
                if let Some(operator) = operator {
                    let message = format!("the text from `{operator}` on is ignored; run the command with `sh -c`");
                    self.reader.warnings.insert(error(node, path, &message));
                }
                node.set(words.into());
                self.reader.charge(node.size_bytes(), &node.source)
            }
            (KeyShape::Record(fields), _) => self.rewrite_record(node, fields, path),
            (KeyShape::Map(inner) | KeyShape::Names(inner) | KeyShape::Labels(inner), _) => {
                self.rewrite_map(node, shape, inner, path)
            }
            (KeyShape::Environment, _) => self.rewrite_map(node, shape, &KeyShape::Text, path),
            (_, None) => Err(error(node, path, "expected a single value; quote text that contains `: `")),
            (_, Some(text)) => {
                node.set(self.convert(node, shape, &text).map_err(|cause| error(node, path, &cause))?);
                self.reader.charge(node.text().len(), &node.source)
            }
        }
    }

    fn convert(&self, node: &ComposeNode, shape: &KeyShape, text: &str) -> Result<Value, String> {
        let parsed = match shape {
            KeyShape::Choice(words) if !words.split(' ').any(|word| word == text) => {
                return Err(mismatch(&words.replace(' ', " or "), text));
            }
            KeyShape::Scalar(parse) => parse(text),
            KeyShape::Bytes => units::bytes(text),
            // YAML has already read an unquoted 0440 as octal.
            KeyShape::FileMode => {
                units::file_mode(&node.to_json().as_u64().map_or(text.into(), |mode| format!("{mode:o}")))
            }
            KeyShape::Context if paths::is_remote(text) => Ok(text.into()),
            KeyShape::Path | KeyShape::Context => Ok(self.scope.resolve(text)?.into()),
            _ => Ok(text.into()),
        };
        parsed.map_err(|expected| mismatch(expected, text))
    }

    fn rewrite_record(
        &mut self,
        node: &mut ComposeNode,
        fields: &[(&str, KeyShape)],
        path: &str,
    ) -> Result<(), Diagnostic> {
        if !matches!(node.data, Data::Map(_)) {
            return Err(error(node, path, "expected a mapping"));
        }
        for (key, child) in node.entries_mut().filter(|(key, _)| !key.starts_with("x-")) {
            let path = format!("{path}.{key}");
            let Some(shape) = find_field(fields, key) else {
                return Err(error(child, &path, "unknown key; check its spelling and indentation"));
            };
            self.rewrite(child, shape, &path)?;
        }
        // A null command restores the command of the image.
        node.retain(&mut |key, child| {
            if child.is_null() && child.tag.is_some() {
                child.tag = Some(MergeTag::Reset);
            }
            !child.is_null() || child.tag.is_some() || matches!(find_field(fields, key), None | Some(KeyShape::Command))
        });
        Ok(())
    }

    fn rewrite_list(&mut self, node: &mut ComposeNode, shape: &KeyShape, path: &str) -> Result<(), Diagnostic> {
        let written = match std::mem::take(&mut node.data) {
            Data::List(items) => items,
            Data::Scalar(value) => vec![ComposeNode::new(&node.source, value)],
            _ => return Err(error(node, path, "expected a list")),
        };
        let mut items = Vec::new();
        for (index, mut item) in written.into_iter().enumerate().filter(|(_, item)| item.tag != Some(MergeTag::Reset)) {
            let path = format!("{path}.{index}");
            self.rewrite(&mut item, shape, &path)?;
            match item.data {
                Data::Null => return Err(error(&item, &path, "the list item is empty")),
                Data::List(port_range) => items.extend(port_range),
                _ => items.push(item),
            }
        }
        node.data = Data::List(items);
        Ok(())
    }

    fn rewrite_map(
        &mut self,
        node: &mut ComposeNode,
        shape: &KeyShape,
        inner: &KeyShape,
        path: &str,
    ) -> Result<(), Diagnostic> {
        if matches!(node.data, Data::List(_)) && !matches!(shape, KeyShape::Map(_)) {
            self.rewrite_list(node, &KeyShape::Text, path)?;
            let mut fields = BTreeMap::new();
            for item in node.items().iter().filter(|item| !item.text().is_empty()) {
                let (key, value) = item.text().split_once('=').unzip();
                fields.insert(key.unwrap_or(item.text()).into(), ComposeNode::new(&item.source, value.into()));
            }
            node.data = Data::Map(fields);
        }
        if !matches!(node.data, Data::Map(_)) {
            return Err(error(node, path, "expected a mapping"));
        }
        for (key, child) in node.entries_mut() {
            if key.len() > MAX_KEY_BYTES {
                return Err(error(child, path, &format!("a key is longer than {MAX_KEY_BYTES} bytes")));
            }
            match shape {
                KeyShape::Labels(_) if child.is_null() => child.set("".into()),
                KeyShape::Environment if child.is_null() => child.set(self.scope.variables.get(key).cloned().into()),
                _ => {}
            }
            self.rewrite(child, inner, &format!("{path}.{key}"))?;
        }
        Ok(())
    }

    fn rewrite_hosts(&mut self, node: &mut ComposeNode, path: &str) -> Result<(), Diagnostic> {
        const TEXTS: KeyShape = KeyShape::List(&KeyShape::Text);
        self.rewrite(node, if matches!(node.data, Data::Map(_)) { &KeyShape::Map(&TEXTS) } else { &TEXTS }, path)?;
        let mut pairs = Vec::new();
        for (host, addresses) in node.entries() {
            pairs.extend(addresses.items().iter().map(|item| (item, (host.as_str(), item.text()))));
        }
        for item in node.items() {
            let pair = item.text().split_once('=').or(item.text().split_once(':'));
            pairs.push((item, pair.ok_or_else(|| error(item, path, &mismatch("HOST=ADDRESS", item.text())))?));
        }
        let mut hosts = Vec::new();
        for (item, (host, addresses)) in pairs {
            for address in addresses.split(',') {
                let entry =
                    ComposeNode::new(&item.source, format!("{host}={}", address.trim_matches(['[', ']'])).into());
                self.reader.charge(entry.size_bytes(), &item.source)?;
                hosts.push(entry);
            }
        }
        node.data = Data::List(hosts);
        Ok(())
    }

    fn resolve_bind(&mut self, parent: &mut ComposeNode, path: &str) -> Result<(), Diagnostic> {
        for source in parent.select(path).into_iter().filter(|source| !paths::is_absolute(source.text())) {
            self.rewrite(source, &KeyShape::Path, path)?;
            self.reader.relative_binds.insert(source.text().into());
        }
        Ok(())
    }
}

fn find_field<'a>(fields: &'a [(&str, KeyShape)], key: &str) -> Option<&'a KeyShape> {
    fields.iter().find(|(keys, _)| keys.split(' ').any(|known| known == key)).map(|(_, shape)| shape)
}

fn mismatch(expected: &str, found: &str) -> String {
    format!("expected {expected}, but found {found:?}")
}

fn error(node: &ComposeNode, path: &str, message: &str) -> Diagnostic {
    let path = if path.is_empty() { "not a Compose file" } else { path.trim_start_matches('.') };
    node.source.diagnostic(format!("{path}: {message}"))
}

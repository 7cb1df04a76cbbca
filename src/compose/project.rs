//! A loaded Compose project, and the file and line of each of its values.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::Value;

/// The merged, interpolated and validated content of a project's files.
#[derive(Debug, Clone)]
pub struct Project {
    pub name: String,
    /// The absolute directory that relative paths were resolved against.
    pub directory: PathBuf,
    pub files: Vec<PathBuf>,
    /// The canonical model: long syntax, absolute paths, enabled services and the resources that they use.
    pub model: Value,
    /// The services without an active profile.
    pub disabled_services: Vec<String>,
    /// The variables of the process and of `.env`.
    pub environment: BTreeMap<String, String>,
    pub warnings: Vec<Diagnostic>,
    /// The warnings about variables that have neither a value nor a default.
    pub unset_variables: Vec<Diagnostic>,
    pub(crate) relative_binds: BTreeSet<String>,
    pub(crate) sources: SourceTree,
}

/// A line of a file, from 1. Line 0 means the whole file, and an empty name means no file.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceLine {
    pub file: Arc<str>,
    pub line: usize,
}

/// A warning or an error about a project's files.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Diagnostic {
    pub source: SourceLine,
    pub message: String,
}

/// The source of a value, and of its children by key or index.
#[derive(Debug, Clone)]
pub(crate) struct SourceTree {
    pub source: SourceLine,
    pub children: BTreeMap<String, SourceTree>,
}

impl Project {
    /// The source of a path such as `["services", "web", "ports", "0"]`, or of its nearest ancestor that exists.
    pub fn locate(&self, path: &[&str]) -> SourceLine {
        let (Ok(tree) | Err(tree)) =
            path.iter().try_fold(&self.sources, |tree, key| tree.children.get(*key).ok_or(tree));
        tree.source.clone()
    }

    /// A message that names the file, the line and the path.
    pub fn diagnostic(&self, path: &[&str], message: impl Display) -> Diagnostic {
        self.locate(path).diagnostic(format!("{}: {message}", path.join(".")))
    }

    /// Whether the source of a bind mount was written as a relative path or with `~`.
    pub fn is_relative_bind(&self, absolute_source: &str) -> bool {
        self.relative_binds.contains(absolute_source)
    }

    /// The model as a Compose file: `$` is escaped, so that loading it gives the same model.
    pub fn config(&self) -> Value {
        let mut config = self.model.clone();
        escape_dollars(&mut config);
        config
    }
}

impl SourceLine {
    pub(crate) fn diagnostic(&self, message: impl Into<String>) -> Diagnostic {
        Diagnostic { source: self.clone(), message: message.into() }
    }

    pub(crate) fn with_line(&self, line: usize) -> Self {
        Self { file: Arc::clone(&self.file), line }
    }
}

impl Display for SourceLine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => formatter.write_str(&self.file),
            line => write!(formatter, "{}:{line}", self.file),
        }
    }
}

impl Display for Diagnostic {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.source.file.is_empty() {
            write!(formatter, "{}: ", self.source)?;
        }
        formatter.write_str(&self.message)
    }
}

impl std::error::Error for Diagnostic {}

fn escape_dollars(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace('$', "$$"),
        Value::Array(items) => items.iter_mut().for_each(escape_dollars),
        Value::Object(fields) => fields.values_mut().for_each(escape_dollars),
        _ => {}
    }
}

//! Reads a project's files within one memory budget, and collects the warnings.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use serde_json::Value;
use shoal_document::bounds::Limits;
use shoal_document::graph::{self, GraphContent, GraphNode};

use super::dotenv;
use super::interpolate::{Variables, interpolate};
use super::node::{ComposeNode, Data, MergeTag, NODE_BYTES};
use crate::project::{Diagnostic, SourceLine};

const FILE_LIMITS: Limits = Limits { max_depth: 64, ..Limits::REQUEST };
/// Aliases, variables, port ranges, `extends` and `include` each multiply the input, so they share a limit.
const MAX_PROJECT_BYTES: usize = 64 << 20;
/// The minimum charge for a file, which limits the number of reads.
const FILE_BYTES: usize = 4096;

#[derive(Default)]
pub(super) struct ProjectReader {
    pub warnings: BTreeSet<Diagnostic>,
    pub unset_variables: BTreeSet<Diagnostic>,
    pub relative_binds: BTreeSet<String>,
    /// The variables that the secrets and configs of included projects name.
    pub included_variables: Variables,
    current_directory: PathBuf,
    used_bytes: usize,
}

/// The variables of one or more files. A later file overrides an earlier one.
#[derive(Default)]
pub(super) struct FileVariables {
    pub values: Variables,
    pub nodes: ComposeNode,
}

impl ProjectReader {
    pub fn new(current_directory: &Path) -> Self {
        Self { current_directory: current_directory.into(), ..Self::default() }
    }

    /// Reads a Compose file. `referrer` is the line that names it.
    pub fn read_documents(&mut self, path: &Path, referrer: &SourceLine) -> Result<Vec<ComposeNode>, Diagnostic> {
        self.parse(&self.read(path, referrer)?, &self.source_of(path))
    }

    pub fn parse(&mut self, bytes: &[u8], file: &SourceLine) -> Result<Vec<ComposeNode>, Diagnostic> {
        let mut text = self.decode(bytes, file)?;
        if !text.ends_with('\n') {
            text.push('\n');
        }
        let mut documents = Vec::new();
        for nodes in graph::read(&text, FILE_LIMITS) {
            let nodes = nodes.map_err(|error| file.with_line(error.line).diagnostic(error.cause))?;
            documents.push(self.expand(&nodes, 0, file, 0)?);
        }
        Ok(documents)
    }

    /// Adds the variables of `files` that are not set yet.
    pub fn add_variables(
        &mut self,
        files: &[PathBuf],
        referrer: &SourceLine,
        variables: &mut Variables,
    ) -> Result<(), Diagnostic> {
        let mut found = FileVariables::default();
        for file in files {
            self.read_env_file(file, referrer, false, &[variables], &mut found)?;
        }
        for (name, value) in found.values {
            variables.entry(name).or_insert(value);
        }
        Ok(())
    }

    /// In the substitutions of the file, `outer` takes precedence over the file's own variables.
    pub fn read_env_file(
        &mut self,
        path: &Path,
        referrer: &SourceLine,
        is_raw: bool,
        outer: &[&Variables],
        found: &mut FileVariables,
    ) -> Result<(), Diagnostic> {
        let file = self.source_of(path);
        let text = self.decode(&self.read(path, referrer)?, &file)?;
        for dotenv::EnvAssignment { source, name, template } in dotenv::parse(&text, &file, is_raw)? {
            let value = match template {
                Some(template) => Some(self.substitute(&template, &[outer, &[&found.values]].concat(), &source)?),
                None => outer.iter().find_map(|layer| layer.get(&name)).cloned(),
            };
            let Some(value) = value else { continue };
            self.charge(NODE_BYTES + value.len(), &source)?;
            found.nodes.insert(&name, ComposeNode::new(&source, value.as_str().into()));
            found.values.insert(name, value);
        }
        Ok(())
    }

    /// Substitutes the variables in all values. Keys stay as they are.
    pub fn interpolate(&mut self, node: &mut ComposeNode, variables: &Variables) -> Result<(), Diagnostic> {
        if node.text().contains('$') {
            node.set(self.substitute(node.text(), &[variables], &node.source)?.into());
        }
        node.select("*").into_iter().try_for_each(|child| self.interpolate(child, variables))
    }

    pub fn charge(&mut self, bytes: usize, source: &SourceLine) -> Result<(), Diagnostic> {
        self.used_bytes += bytes;
        if self.used_bytes > MAX_PROJECT_BYTES {
            return Err(source.diagnostic(format!("the project expands to more than {} MiB", MAX_PROJECT_BYTES >> 20)));
        }
        Ok(())
    }

    pub fn source_of(&self, path: &Path) -> SourceLine {
        SourceLine {
            file: path.strip_prefix(&self.current_directory).unwrap_or(path).to_string_lossy().into(),
            line: 0,
        }
    }

    fn substitute(&mut self, template: &str, layers: &[&Variables], source: &SourceLine) -> Result<String, Diagnostic> {
        let result = interpolate(template, layers).map_err(|cause| source.diagnostic(cause))?;
        self.charge(result.text.len() + result.unset.len() * NODE_BYTES, source)?;
        for name in result.unset {
            self.unset_variables.insert(source.diagnostic(format!(
                "variable {name} is not set; set it in .env, or write `${{{name}:-}}` for an empty default or `$$` \
                 for a dollar sign"
            )));
        }
        Ok(result.text)
    }

    /// Copies a node of a document, with its aliases expanded.
    fn expand(
        &mut self,
        nodes: &[GraphNode],
        index: usize,
        file: &SourceLine,
        depth: usize,
    ) -> Result<ComposeNode, Diagnostic> {
        let Some(node) = nodes.get(index) else { return Ok(ComposeNode::new(file, Value::Null)) };
        let source = file.with_line(node.line);
        if depth > FILE_LIMITS.max_depth {
            return Err(source.diagnostic(format!("exceeded max depth of {}", FILE_LIMITS.max_depth)));
        }
        let tag = match node.tag.as_deref() {
            Some("!reset") => Some(MergeTag::Reset),
            Some("!override") => Some(MergeTag::Override),
            Some(tag) if tag.starts_with('!') => {
                self.warnings.insert(source.diagnostic("unknown YAML tag; quote a value that starts with `!`"));
                None
            }
            _ => None,
        };
        let data = match &node.content {
            _ if tag == Some(MergeTag::Reset) => Data::Null,
            GraphContent::Scalar(value) => ComposeNode::new(&source, value.clone()).data,
            GraphContent::Sequence(children) => {
                let items = children.iter().map(|child| self.expand(nodes, *child, file, depth + 1));
                Data::List(items.collect::<Result<_, _>>()?)
            }
            GraphContent::Mapping(children) => self.expand_mapping(nodes, children, file, depth + 1)?,
        };
        let node = ComposeNode { source, tag, data };
        self.charge(NODE_BYTES + node.text().len(), &node.source)?;
        Ok(node)
    }

    fn expand_mapping(
        &mut self,
        nodes: &[GraphNode],
        children: &[usize],
        file: &SourceLine,
        depth: usize,
    ) -> Result<Data, Diagnostic> {
        let mut fields = BTreeMap::new();
        for [key, value] in children.as_chunks().0 {
            let key = self.expand(nodes, *key, file, depth)?;
            let name = key.scalar_text().ok_or_else(|| key.source.diagnostic("a key must be a string; quote it"))?;
            let value = ComposeNode { source: key.source.clone(), ..self.expand(nodes, *value, file, depth)? };
            if let Some(first) = fields.insert(name.clone(), value) {
                return Err(key
                    .source
                    .diagnostic(format!("key {name} is already defined on line {}", first.source.line)));
            }
        }
        let bases = match fields.remove("<<") {
            Some(ComposeNode { data: Data::List(bases), .. }) => bases,
            base => base.into_iter().collect(),
        };
        for base in bases {
            let Data::Map(inherited) = base.data else {
                return Err(base.source.diagnostic("`<<` takes a mapping or a list of mappings"));
            };
            for (key, value) in inherited {
                fields.entry(key).or_insert(value);
            }
        }
        Ok(Data::Map(fields))
    }

    fn read(&self, path: &Path, referrer: &SourceLine) -> Result<Vec<u8>, Diagnostic> {
        let mut bytes = Vec::new();
        File::open(self.current_directory.join(path))
            .and_then(|file| file.take(FILE_LIMITS.max_bytes as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| referrer.diagnostic(format!("failed to read {}: {error}", path.display())))?;
        Ok(bytes)
    }

    fn decode(&mut self, bytes: &[u8], file: &SourceLine) -> Result<String, Diagnostic> {
        if bytes.len() > FILE_LIMITS.max_bytes {
            return Err(file.diagnostic(format!("the file is larger than {} MiB", FILE_LIMITS.max_bytes >> 20)));
        }
        self.charge(bytes.len().max(FILE_BYTES), file)?;
        shoal_model::text::decode(bytes).map_err(|error| file.diagnostic(error.to_string()))
    }
}

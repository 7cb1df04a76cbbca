//! YAML documents as nodes with lines and tags, for formats that have their own merge rules.
//!
//! Scalars are resolved as in go-yaml v3: unlike for kubectl, `no` and `on` are strings.

use serde_json::Value;

use super::scalar::Scalar;
use super::split::split;
use super::syntax;
use super::tree::{NodeContent, TreeNode, TreeOptions};
use crate::bounds::Limits;
use crate::outcome::SyntaxError;

/// A node of a document. An alias is a second reference to a node; there are no cycles.
#[derive(Debug)]
pub struct GraphNode {
    pub line: usize,
    pub tag: Option<String>,
    pub content: GraphContent,
}

/// The children of a collection are indices into the document.
#[derive(Debug)]
pub enum GraphContent {
    Scalar(Value),
    Sequence(Vec<usize>),
    /// Keys and values, alternating.
    Mapping(Vec<usize>),
}

/// Reads each document of a text that ends with a newline. The first node of a document is its root.
///
/// A caller that expands aliases must limit the depth and the bytes of the result.
pub fn read(text: &str, limits: Limits) -> impl Iterator<Item = Result<Vec<GraphNode>, SyntaxError>> {
    let options = TreeOptions { limits, earlier_values: 0, is_dry_run: false };
    split(text).into_iter().map(move |chunk| syntax::parse(chunk, options)?.nodes.into_iter().map(resolve).collect())
}

fn resolve(node: TreeNode) -> Result<GraphNode, SyntaxError> {
    let (content, tag) = match node.content {
        NodeContent::Sequence(children) => (GraphContent::Sequence(children), node.collection_tag.map(String::from)),
        NodeContent::Mapping(children) => (GraphContent::Mapping(children), node.collection_tag.map(String::from)),
        NodeContent::Scalar { text, tag, is_plain } => {
            let global_tag = tag.as_deref().filter(|tag| !tag.starts_with('!'));
            let value =
                match Scalar::resolve(&text, global_tag, is_plain).map_err(|cause| node.position.error(cause))? {
                    Scalar::Bool(value) if !text.eq_ignore_ascii_case(&value.to_string()) => Value::String(text),
                    scalar => scalar.into_value().map_err(|cause| node.position.error(cause))?,
                };
            (GraphContent::Scalar(value), tag)
        }
    };
    Ok(GraphNode { line: node.position.line, tag, content })
}

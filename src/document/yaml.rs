//! YAML as kubectl reads it (`sigs.k8s.io/yaml`), and the split of a stream into documents.
//!
//! `syntax` parses a document into a `tree`, and `guard` adapts the text to the parser. `convert` turns the tree into
//! JSON within a budget, and `scalar` resolves YAML 1.1 scalars. `typed` decodes the tree into a Rust type.

mod convert;
pub mod graph;
mod guard;
mod scalar;
mod split;
mod syntax;
mod tree;
mod typed;

pub(super) use self::convert::Budget;
pub(super) use self::scalar::number_from_float;
pub(super) use self::split::{DocumentText, split};
use self::tree::{Tree, TreeOptions};
pub(super) use self::typed::deserialize;
use super::outcome::{Document, SyntaxError};

/// Reads one document. Its text must end with a newline.
pub(super) fn read(chunk: DocumentText<'_>, budget: &mut Budget) -> Result<Document, SyntaxError> {
    read_tree(chunk, budget).map(|(document, _)| document)
}

/// Like [`read`], and also returns the tree, whose expansion is then known to be within the budget.
pub(super) fn read_tree(chunk: DocumentText<'_>, budget: &mut Budget) -> Result<(Document, Tree), SyntaxError> {
    let values_left = budget.remaining.max_nodes;
    let earlier_values = budget.total.max_nodes - values_left;
    let options = TreeOptions { limits: budget.total, earlier_values, is_dry_run: false };
    // An indicator introduces about two nodes at most, so ordinary documents are parsed only once.
    let indicators = chunk.text.bytes().filter(|byte| matches!(byte, b',' | b':' | b'-' | b'?' | b'[' | b'{'));
    if chunk.text.len() > values_left / 2 && indicators.count() > values_left / 2 {
        syntax::parse(chunk, TreeOptions { is_dry_run: true, ..options })?;
    }
    let tree = syntax::parse(chunk, options)?;
    Ok((convert::to_json(&tree, chunk.first_line, budget)?, tree))
}

//! The nodes of a YAML document. An alias is a second reference to a node, so a tree is never larger than its text.

use std::collections::BTreeMap;

use crate::bounds::Limits;
use crate::outcome::{Position, SyntaxError};

/// An index into [`Tree::nodes`].
pub(super) type NodeIndex = usize;

pub(super) enum NodeContent {
    Scalar {
        text: String,
        tag: Option<String>,
        is_plain: bool,
    },
    Sequence(Vec<NodeIndex>),
    /// Keys and values, alternating.
    Mapping(Vec<NodeIndex>),
}

pub(super) struct TreeNode {
    pub content: NodeContent,
    pub position: Position,
    pub collection_tag: Option<Box<str>>,
}

/// How a [`Tree`] is built.
#[derive(Clone, Copy)]
pub(super) struct TreeOptions {
    /// The limits of the whole stream.
    pub limits: Limits,
    /// The values of the stream's earlier documents.
    pub earlier_values: usize,
    /// If set, the tree checks the limits and stores no nodes.
    pub is_dry_run: bool,
}

/// A document, built from parser events. The first node is the root.
pub(crate) struct Tree {
    pub(super) nodes: Vec<TreeNode>,
    anchors: BTreeMap<String, NodeIndex>,
    /// The collections that have not ended yet, outermost first.
    open: Vec<NodeIndex>,
    /// The values of each collection that has an anchor. While it is open, the values that precede it.
    sizes: BTreeMap<NodeIndex, usize>,
    /// The values of the stream so far, with aliases expanded.
    values: usize,
    next_index: NodeIndex,
    options: TreeOptions,
}

impl Tree {
    pub(super) fn new(options: TreeOptions) -> Self {
        Self {
            nodes: Vec::new(),
            anchors: BTreeMap::new(),
            open: Vec::new(),
            sizes: BTreeMap::new(),
            values: options.earlier_values,
            next_index: 0,
            options,
        }
    }

    /// Adds a scalar, or starts a collection.
    pub(super) fn push(&mut self, node: TreeNode, anchor: Option<String>) -> Result<(), SyntaxError> {
        let index = self.next_index;
        self.next_index += 1;
        if index > 0 && self.open.is_empty() {
            return Err(node.position.error("a second document begins; separate documents with a `---` line"));
        }
        self.count(1, node.position)?;
        self.attach(index);
        if !matches!(node.content, NodeContent::Scalar { .. }) {
            if self.open.len() >= self.options.limits.max_depth {
                return Err(node.position.error(format!("exceeded max depth of {}", self.options.limits.max_depth)));
            }
            self.open.push(index);
            if anchor.is_some() {
                self.sizes.insert(index, self.values - 1);
            }
        }
        self.anchors.extend(anchor.map(|name| (name, index)));
        if !self.options.is_dry_run {
            self.nodes.push(node);
        }
        Ok(())
    }

    pub(super) fn push_alias(&mut self, anchor: &str, position: Position) -> Result<(), SyntaxError> {
        let Some(&index) = self.anchors.get(anchor) else {
            return Err(position.error(format!("unknown anchor '{anchor}'; quote a string that starts with `*`")));
        };
        if self.open.contains(&index) {
            return Err(position.error("an alias refers to the value that contains it"));
        }
        self.attach(index);
        self.count(self.sizes.get(&index).copied().unwrap_or(1), position)
    }

    /// Whether the next node is the key of a mapping.
    pub(super) fn expects_key(&self) -> bool {
        let parent = self.open.last().and_then(|&parent| self.nodes.get(parent));
        matches!(parent, Some(TreeNode { content: NodeContent::Mapping(children), .. }) if children.len() % 2 == 0)
    }

    pub(super) fn end_collection(&mut self) {
        if let Some(index) = self.open.pop()
            && let Some(size) = self.sizes.get_mut(&index)
        {
            *size = self.values - *size;
        }
    }

    fn count(&mut self, values: usize, position: Position) -> Result<(), SyntaxError> {
        let max_nodes = self.options.limits.max_nodes;
        self.values = self.values.saturating_add(values);
        if self.values > max_nodes {
            return Err(position.error(format!("more than {max_nodes} values, counting aliases")));
        }
        Ok(())
    }

    fn attach(&mut self, child: NodeIndex) {
        let parent = self.open.last().and_then(|&parent| self.nodes.get_mut(parent));
        if let Some(TreeNode { content: NodeContent::Sequence(children) | NodeContent::Mapping(children), .. }) = parent
        {
            children.push(child);
        }
    }
}

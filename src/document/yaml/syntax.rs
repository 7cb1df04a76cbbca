//! Parses one YAML document into a tree.
//!
//! kubectl's parser is a port of libyaml, so libyaml's YAML 1.1 syntax comes first. A document that it rejects is parsed
//! as YAML 1.2, which allows more characters in anchor names and more uses of tabs. Such manifests must keep working.

use libyaml_safer::{EventData, ScalarStyle};
use serde_saphyr::granit_parser as yaml12;

use super::guard;
use super::split::DocumentText;
use super::tree::{NodeContent, Tree, TreeNode, TreeOptions};
use crate::outcome::{Position, SyntaxError};

/// Longer tags have no meaning and are stored as empty, because each can repeat the prefix of a directive.
const MAX_TAG_BYTES: usize = 32;

enum ParseError {
    /// The parser rejected the text.
    Syntax(SyntaxError),
    /// The tree rejected an event. Another parser would not help.
    Tree(SyntaxError),
}

impl ParseError {
    fn into_inner(self) -> SyntaxError {
        let (Self::Syntax(error) | Self::Tree(error)) = self;
        error
    }
}

pub(super) fn parse(chunk: DocumentText<'_>, options: TreeOptions) -> Result<Tree, SyntaxError> {
    let Some(marked) = guard::insert(chunk.text) else {
        return parse_yaml12(chunk, options).map_err(ParseError::into_inner);
    };
    let has_markers = marked.len() != chunk.text.len();
    match parse_yaml11(DocumentText { text: &marked, ..chunk }, has_markers, options) {
        Err(ParseError::Syntax(error)) => parse_yaml12(chunk, options).map_err(|_| error),
        result => result.map_err(ParseError::into_inner),
    }
}

fn parse_yaml11(chunk: DocumentText<'_>, has_markers: bool, options: TreeOptions) -> Result<Tree, ParseError> {
    let mut tree = Tree::new(options);
    let mut parser = libyaml_safer::Parser::new();
    parser.set_encoding(libyaml_safer::Encoding::Utf8);
    parser.set_input(chunk.text.as_bytes());
    loop {
        let event = parser.parse().map_err(|error| ParseError::Syntax(describe(&error, chunk)))?;
        let position = position_of(event.start_mark, chunk);
        let collection_tag = match &event.data {
            EventData::SequenceStart { tag, .. } | EventData::MappingStart { tag, .. } => tag.as_deref().map(Box::from),
            _ => None,
        };
        let (content, anchor) = match event.data {
            EventData::Scalar { anchor, tag, value, style, .. } => {
                let is_plain = style == ScalarStyle::Plain;
                let text = if has_markers { guard::remove(&value, is_plain && tree.expects_key()) } else { value };
                (NodeContent::Scalar { text, tag, is_plain }, anchor)
            }
            EventData::SequenceStart { anchor, .. } => (NodeContent::Sequence(Vec::new()), anchor),
            EventData::MappingStart { anchor, .. } => (NodeContent::Mapping(Vec::new()), anchor),
            EventData::SequenceEnd | EventData::MappingEnd => {
                tree.end_collection();
                continue;
            }
            EventData::Alias { anchor } => {
                tree.push_alias(&anchor, position).map_err(ParseError::Syntax)?;
                continue;
            }
            EventData::StreamEnd => return Ok(tree),
            _ => continue,
        };
        tree.push(TreeNode { content, position, collection_tag }, anchor).map_err(ParseError::Tree)?;
    }
}

fn parse_yaml12(chunk: DocumentText<'_>, options: TreeOptions) -> Result<Tree, ParseError> {
    let position_of = |marker: &yaml12::Marker| chunk.position(marker.line().saturating_sub(1), marker.col());
    let mut tree = Tree::new(options);
    for event in yaml12::Parser::new_from_str(chunk.text) {
        let (event, span) =
            event.map_err(|error| ParseError::Syntax(position_of(error.marker()).error(error.info())))?;
        let position = position_of(&span.start);
        let anchor = event.anchor_id().map(|id| id.to_string());
        let collection_tag = match &event {
            yaml12::Event::SequenceStart(.., Some(tag)) | yaml12::Event::MappingStart(.., Some(tag)) => {
                Some(tag.to_string().into_boxed_str()).filter(|tag| tag.len() <= MAX_TAG_BYTES)
            }
            _ => None,
        };
        let content = match event {
            yaml12::Event::Scalar(text, style, _, tag) => NodeContent::Scalar {
                text: text.into_owned(),
                tag: tag.map(|tag| Some(tag.to_string()).filter(|tag| tag.len() <= MAX_TAG_BYTES).unwrap_or_default()),
                is_plain: style == yaml12::ScalarStyle::Plain,
            },
            yaml12::Event::SequenceStart(..) => NodeContent::Sequence(Vec::new()),
            yaml12::Event::MappingStart(..) => NodeContent::Mapping(Vec::new()),
            yaml12::Event::SequenceEnd | yaml12::Event::MappingEnd => {
                tree.end_collection();
                continue;
            }
            yaml12::Event::Alias(id) => {
                tree.push_alias(&id.to_string(), position).map_err(ParseError::Tree)?;
                continue;
            }
            _ => continue,
        };
        tree.push(TreeNode { content, position, collection_tag }, anchor).map_err(ParseError::Tree)?;
    }
    Ok(tree)
}

fn position_of(mark: libyaml_safer::Mark, chunk: DocumentText<'_>) -> Position {
    chunk.position(mark.line as usize, mark.column as usize)
}

fn describe(error: &libyaml_safer::Error, chunk: DocumentText<'_>) -> SyntaxError {
    let Some(mark) = error.problem_mark() else { return describe_control_character(error.problem(), chunk) };
    let position = position_of(mark, chunk);
    let line = chunk.text.lines().nth(mark.line as usize).unwrap_or_default();
    let problem = match line.chars().nth(mark.column as usize) {
        Some('\t') => "found a tab character; indent with spaces",
        _ if error.problem().contains("<document start>") => {
            "unexpected text after the document; check the indentation, or separate documents with a `---` line"
        }
        _ => error.problem(),
    };
    match error.context().zip(error.context_mark()) {
        Some((context, start)) if start.line != mark.line => {
            position.error(format!("{problem} ({context} that starts on line {})", position_of(start, chunk).line))
        }
        _ => position.error(problem),
    }
}

/// libyaml reports no position for a character that YAML does not allow.
fn describe_control_character(problem: &str, chunk: DocumentText<'_>) -> SyntaxError {
    let is_forbidden = |character: char| {
        (character.is_control() && !matches!(character, '\t' | '\u{85}'))
            || matches!(character, '\u{FFFE}' | '\u{FFFF}')
    };
    let found = chunk.text.lines().zip(chunk.first_line..).find_map(|(text, line)| {
        let (character, column) = text.chars().zip(1..).find(|(character, _)| is_forbidden(*character))?;
        Some(Position { line, column }.error(format!("{problem} (U+{:04X})", u32::from(character))))
    });
    found.unwrap_or_else(|| Position { line: chunk.first_line, column: 1 }.error(problem))
}

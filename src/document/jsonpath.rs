//! `JSONPath` expressions of `CustomResourceDefinition`s: printer columns, selectable fields and the paths of scale.
//! `shoal get` uses the lenient variants.
//!
//! `parse` reads a text into steps, `find` takes the steps through an object.

mod find;
mod parse;

use serde_json::Value;

/// Bytes of a path. Those in use have some dozens.
const TEXT_MAX: usize = 4096;

/// A path, parsed once.
#[derive(Debug, Clone, PartialEq)]
pub struct JsonPath(Vec<Step>);

/// Why a text is no path. Nothing is kept of it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// More than 4096 bytes.
    #[error("longer than {TEXT_MAX} bytes")]
    TooLong,
    /// A `{` without its `}`, or a line that ends within the path.
    #[error("unclosed action")]
    UnclosedAction,
    /// A `[` without its `]`.
    #[error("unterminated array")]
    UnclosedArray,
    /// A `[?(` without its `)]`.
    #[error("unterminated filter")]
    UnclosedFilter,
    /// A quote without its partner.
    #[error("unterminated quoted string")]
    UnclosedQuote,
    /// Neither an index nor a range, a name in single quotes, or a filter.
    #[error("invalid array index {0}")]
    Index(String),
    /// A comparison that does not exist, e.g. `=~`.
    #[error("unrecognized filter operator {0}")]
    Operator(String),
    /// Digits that are no number.
    #[error("cannot parse number {0}")]
    Number(String),
    /// A word without a dot before it.
    #[error("unrecognized identifier {0}")]
    Identifier(String),
    /// A character that starts no step.
    #[error("unrecognized character in action: {0:?}")]
    Character(char),
    /// `....`.
    #[error("invalid multiple recursive descent")]
    Descent,
}

/// What a path does with the values found so far.
#[derive(Debug, Clone, PartialEq)]
enum Step {
    /// `.name`.
    Field(String),
    /// `['a.b']`. Kubernetes reads it as `.a.b`; where that leads nowhere, the name as a whole is tried, which is what was
    /// meant.
    Quoted { parts: Vec<Step>, whole: String },
    /// `.*`.
    Wildcard,
    /// `..`: all objects and lists below, with the value itself.
    Descend,
    /// `[0]`, `[1:3]`, `[*]`.
    Slice(Slice),
    /// `[0,2]`.
    Union(Vec<Vec<Step>>),
    /// `[?(@.type=="Ready")]`.
    Filter(Box<Filter>),
    /// A text, number or truth value.
    Literal(Value),
}

/// A range of a list. Negative places count from the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Slice {
    from: i64,
    /// The first item that is not in it; `None` is the end of the list.
    to: Option<i64>,
    /// `[n]`: `to` was not written, so that 0 is the end of the list.
    single: bool,
    step: Option<i64>,
}

/// A condition on the items of a list.
#[derive(Debug, Clone, PartialEq)]
struct Filter {
    left: Vec<Step>,
    /// `None` asks only whether there is something on the left.
    right: Option<(Comparison, Vec<Step>)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl JsonPath {
    /// Reads a path of at most 4096 bytes, e.g. `.status.conditions[?(@.type=="Ready")].status`; braces around it may be there.
    ///
    /// # Errors
    /// Where the text is no path.
    pub fn parse(text: &str) -> Result<Self, Error> {
        if text.len() > TEXT_MAX {
            return Err(Error::TooLong);
        }
        let inner = match text.strip_prefix('{') {
            Some(rest) => rest.strip_suffix('}').ok_or(Error::UnclosedAction)?,
            None => text,
        };
        parse::steps(inner).map(Self)
    }

    /// What the path leads to, in the order of the object. Empty also where Kubernetes fails, e.g. for an index behind the
    /// end of a list, or after a million values were looked at.
    pub fn find<'v>(&'v self, object: &'v Value) -> Vec<&'v Value> {
        find::find(&self.0, object).unwrap_or_default()
    }

    /// Parses a path of `shoal get`, without braces. Beyond Kubernetes' syntax, the leading dot is optional,
    /// `[*]` also selects the values of an object, and a name in single or double quotes is taken literally.
    /// Empty names are skipped, so `.` is the whole object and `..` is not a recursive descent.
    ///
    /// # Errors
    /// If the text is not a path.
    pub fn parse_lenient(text: &str) -> Result<Self, Error> {
        parse::lenient_steps(text).map(Self)
    }

    /// Like [`Self::find`], but a value that does not fit a step, such as a list that is too short, is skipped
    /// instead of emptying the result. The work is not limited, so the server must not use this.
    pub fn find_lenient<'v>(&'v self, object: &'v Value) -> Vec<&'v Value> {
        find::find_lenient(&self.0, object)
    }

    /// The names of a plain field path, e.g. `spec` and `replicas`; `None` where there is anything else in it.
    pub fn fields(&self) -> Option<Vec<&str>> {
        self.0.iter().map(|step| if let Step::Field(name) = step { Some(name.as_str()) } else { None }).collect()
    }
}

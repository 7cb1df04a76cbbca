//! Errors of compilation and evaluation, worded as cel-go words them because clients match the texts.

use std::fmt::Write;

/// Issues that one error reports.
const ISSUES_MAX: usize = 100;

/// The longest source line that an issue quotes, in bytes.
const SNIPPET_MAX: usize = 16_384;

/// Why an evaluation produced no value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    /// A CEL error value. `||`, `&&`, `all` and `exists` can absorb it.
    #[error("{0}")]
    Failed(Box<str>),
    /// The evaluation reached its limit of cost, work or memory. Nothing absorbs this.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// The budget that several evaluations share is used up. Nothing absorbs this.
    #[error("validation failed due to running out of cost budget, no further validation rules will be run")]
    OutOfBudget,
}

impl EvalError {
    #[cold]
    pub fn new(message: impl Into<Box<str>>) -> Self {
        Self::Failed(message.into())
    }

    #[cold]
    pub fn no_such_overload() -> Self {
        Self::new("no such overload")
    }

    /// Whether the evaluation must stop, whichever operator receives this error.
    pub fn is_fatal(&self) -> bool {
        !matches!(self, Self::Failed(_))
    }
}

/// One finding of the parser or the checker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issue {
    /// A byte offset in the source. `None` if the issue is about the whole expression.
    pub offset: Option<usize>,
    pub message: String,
}

impl Issue {
    pub fn at(offset: usize, message: impl Into<String>) -> Self {
        Self { offset: Some(offset), message: message.into() }
    }

    pub fn general(message: impl Into<String>) -> Self {
        Self { offset: None, message: message.into() }
    }

    fn render(&self, source: &str, out: &mut String) {
        let Some((before, after)) = self.offset.and_then(|offset| source.split_at_checked(offset)) else {
            let _ = write!(out, "ERROR: <input>:-1:0: {}", self.message);
            return;
        };
        let line = before.matches('\n').count() + 1;
        let head = before.rsplit('\n').next().unwrap_or(before);
        let tail = after.split('\n').next().unwrap_or(after);
        let _ = write!(out, "ERROR: <input>:{line}:{}: {}", head.chars().count() + 1, self.message);
        if source.is_empty() || head.len() + tail.len() > SNIPPET_MAX {
            return;
        }
        out.push_str("\n | ");
        out.extend(head.chars().chain(tail.chars()).map(|next| if next == '\t' { ' ' } else { next }));
        out.push_str("\n | ");
        out.extend(head.chars().map(|next| if next.is_ascii() { '.' } else { '\u{ff0e}' }));
        out.push(if tail.chars().next().is_none_or(|next| next.is_ascii()) { '^' } else { '\u{ff3e}' });
    }
}

/// Why an expression was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompileError {
    /// Syntax or type errors. Kubernetes prefixes the text with `compilation failed: `.
    #[error("{0}")]
    Invalid(String),
    /// A constant could not be prepared. Kubernetes prefixes the text with `program instantiation failed: `.
    #[error("{0}")]
    Instantiation(String),
}

impl CompileError {
    /// Formats issues in source order, each with its line and a caret.
    pub fn from_issues(source: &str, mut issues: Vec<Issue>) -> Self {
        let truncated = issues.len().saturating_sub(ISSUES_MAX);
        issues.truncate(ISSUES_MAX);
        issues.sort_by_key(|issue| issue.offset);
        let mut out = String::new();
        for issue in &issues {
            if !out.is_empty() {
                out.push('\n');
            }
            issue.render(source, &mut out);
        }
        if truncated > 0 {
            let _ = write!(out, "\n{truncated} more errors were truncated");
        }
        Self::Invalid(out)
    }
}

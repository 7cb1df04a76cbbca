//! What is wrong with the rules of a schema.

use crate::structural::violation::{Violation, ViolationKind};

/// Faults that are kept for one schema.
const MAX_FAULTS: usize = 100;

/// The longest message that is kept, in bytes. Compilation errors repeat the expression for each issue.
const MAX_MESSAGE_BYTES: usize = 16 << 10;

/// The longest cause that a warning or a condition repeats.
const MAX_SUMMARY_CHARS: usize = 256;

/// A fault with paths that are relative to the schema, which versions and definitions can share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleFault {
    violation: Violation,
    /// The path that ends the message.
    mentioned_path: Option<String>,
}

impl RuleFault {
    /// Returns the violation for a schema that is written at `root`.
    pub fn at(&self, root: &str) -> Violation {
        let absolute = |path: &str| if path.is_empty() { root.to_owned() } else { format!("{root}.{path}") };
        let mentioned = self.mentioned_path.as_deref().map_or_default(absolute);
        let Violation { path, kind, message } = &self.violation;
        Violation { path: absolute(path), kind: *kind, message: format!("{message}{mentioned}") }
    }
}

#[derive(Debug, Default)]
pub struct RuleFaults {
    /// Everything for which Kubernetes rejects the schema.
    pub all: Vec<RuleFault>,
    /// The path of the first expression that does not compile, and the cause in one line.
    first_uncompiled: Option<(String, String)>,
    /// The number of expressions that do not compile.
    uncompiled: usize,
}

impl RuleFaults {
    /// Describes the expressions that do not compile, for a schema that is written at `root`. `None` if all compile.
    pub fn describe_uncompiled(&self, root: &str) -> Option<String> {
        let (path, cause) = self.first_uncompiled.as_ref()?;
        let others = if self.uncompiled > 1 { format!(" (and {} more)", self.uncompiled - 1) } else { String::new() };
        Some(format!("{root}.{path}{others} does not compile and is not evaluated: {cause}"))
    }

    pub(super) fn add(&mut self, violation: Violation) {
        self.push(violation, None);
    }

    /// Adds a fault whose message continues with a path.
    pub(super) fn add_mentioning(&mut self, violation: Violation, path: &str) {
        self.push(violation, Some(path.to_owned()));
    }

    pub(super) fn add_uncompiled(&mut self, violation: Violation, cause: &str) {
        self.uncompiled += 1;
        let summary = || cause.chars().take_while(|next| *next != '\n').take(MAX_SUMMARY_CHARS).collect();
        self.first_uncompiled.get_or_insert_with(|| (violation.path.clone(), summary()));
        self.add(violation);
    }

    pub(super) fn forbid(&mut self, path: String, detail: &str) {
        self.add(Violation::new(path, ViolationKind::Forbidden, None, detail));
    }

    /// Returns true if compilation should stop: a failure can be slow, and the schema is rejected in any case.
    pub(super) fn is_hopeless(&self) -> bool {
        self.uncompiled >= MAX_FAULTS
    }

    fn push(&mut self, violation: Violation, mentioned_path: Option<String>) {
        if self.all.len() < MAX_FAULTS {
            self.all.push(RuleFault { violation: truncated(violation), mentioned_path });
        }
    }
}

fn truncated(mut violation: Violation) -> Violation {
    if violation.message.len() > MAX_MESSAGE_BYTES {
        let kept = violation.message.get(..violation.message.floor_char_boundary(MAX_MESSAGE_BYTES));
        violation.message = format!("{}...", kept.unwrap_or_default());
    }
    violation
}

//! How the built-in proxy treats one part of an Ingress. Write warnings, events and `shoal ingress check` show these.

use serde::Serialize;

/// The treatment of one annotation, path, host or backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct IngressFinding {
    /// The field, such as `metadata.annotations[KEY]`.
    pub field: String,
    /// The treatment.
    pub outcome: FindingOutcome,
    /// The cause and the effect; empty if there is nothing to add.
    pub message: String,
    /// The reason of the event; `None` if the finding gets no event.
    #[serde(skip)]
    pub reason: Option<&'static str>,
}

/// The kinds of treatment, the most serious first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FindingOutcome {
    /// The affected routes answer 503 or are not served.
    Refused,
    /// The routes are served without it.
    Ignored,
    /// It has its documented effect.
    Obeyed,
}

impl IngressFinding {
    /// A finding that closes or omits routes.
    pub fn refused(field: String, reason: &'static str, message: impl Into<String>) -> Self {
        Self { field, outcome: FindingOutcome::Refused, message: message.into(), reason: Some(reason) }
    }

    /// A finding about a field without effect.
    pub fn ignored(field: String, reason: Option<&'static str>, message: impl Into<String>) -> Self {
        Self { field, outcome: FindingOutcome::Ignored, message: message.into(), reason }
    }

    /// A finding about a field that works.
    pub fn obeyed(field: String) -> Self {
        Self { field, outcome: FindingOutcome::Obeyed, message: String::new(), reason: None }
    }

    /// The text of the warning or event.
    pub fn text(&self) -> String {
        format!("{}: {}", self.field, self.message)
    }
}

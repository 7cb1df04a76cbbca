//! An upper bound on the states of a regular expression that are active at once, which is the cost of one character.
//!
//! `^[a-z]{1,1000}$` has a thousand states, but only one or two are ever active. Without the anchor all of them can be.

use regex_syntax::hir::{Hir, HirKind, Look, Repetition};

/// Bounds for a subexpression that is entered at a single position of the text.
#[derive(Clone, Copy)]
struct Bounds {
    /// All states, with one for each character or class.
    states: usize,
    /// States that can be active at once.
    width: usize,
    /// Length of the shortest match, in characters.
    shortest: usize,
    /// Length of the longest match, in characters; `usize::MAX` if unlimited.
    longest: usize,
}

/// The most states that are active at once while `expression` is searched for.
pub fn of(expression: &Hir) -> usize {
    let bounds = Bounds::of(expression);
    if expression.properties().look_set_prefix().contains(Look::Start) { bounds.width } else { bounds.states }
}

impl Bounds {
    const EMPTY: Self = Self { states: 0, width: 0, shortest: 0, longest: 0 };

    fn of(expression: &Hir) -> Self {
        let sequence = |length| Self { states: length, width: 1, shortest: length, longest: length };
        match expression.kind() {
            HirKind::Empty | HirKind::Look(_) => Self { states: 1, width: 1, ..Self::EMPTY },
            HirKind::Literal(literal) => sequence(String::from_utf8_lossy(&literal.0).chars().count()),
            HirKind::Class(_) => sequence(1),
            HirKind::Capture(capture) => Self::of(&capture.sub),
            HirKind::Repetition(repetition) => Self::of(&repetition.sub).repeated(repetition),
            HirKind::Concat(parts) => parts.iter().map(Self::of).fold(Self::EMPTY, Self::then),
            HirKind::Alternation(parts) => parts.iter().map(Self::of).reduce(Self::or).unwrap_or(Self::EMPTY),
        }
    }

    fn then(self, next: Self) -> Self {
        let entries = (self.longest - self.shortest).saturating_add(1);
        Self {
            states: self.states.saturating_add(next.states),
            width: self.width.saturating_add(next.width.saturating_mul(entries).min(next.states)),
            shortest: self.shortest.saturating_add(next.shortest),
            longest: self.longest.saturating_add(next.longest),
        }
    }

    fn or(self, other: Self) -> Self {
        Self {
            states: self.states.saturating_add(other.states),
            width: self.width.saturating_add(other.width),
            shortest: self.shortest.min(other.shortest),
            longest: self.longest.max(other.longest),
        }
    }

    fn repeated(self, repetition: &Repetition) -> Self {
        let min = repetition.min as usize;
        let max = repetition.max.map(|max| max as usize);
        let states = self.states.saturating_mul(max.unwrap_or(min).max(1));
        // Copies of a fixed length are active one after the other.
        let is_sequential = max == Some(1) || (self.shortest == self.longest && self.shortest > 0);
        Self {
            states,
            width: if is_sequential { self.width } else { states },
            shortest: self.shortest.saturating_mul(min),
            longest: self.longest.saturating_mul(max.unwrap_or(usize::MAX)),
        }
    }
}

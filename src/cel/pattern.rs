//! Regular expressions in Go's syntax. Those of one object share limits on their memory and on the work of compilation.

mod alphabet;
mod flags;
mod folding;
mod stacking;
mod translation;
mod width;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use regex_automata::Input;
use regex_automata::meta::Regex;
use regex_syntax::hir::Hir;

use crate::budget::{Meter, VALUE_SIZE};
use crate::error::EvalError;
use alphabet::Alphabet;
use stacking::stacked_repetition;
use translation::{TOO_LARGE, translate};

/// The work of compiling all expressions of one object, in the unit of [`Meter::work`]. One evaluation has as much.
/// A typical expression takes 30,000.
pub const COMPILE_WORK_MAX: usize = 256_000_000;

/// The error after a [`Patterns`] has used up its work.
pub const TOO_MUCH_WORK: &str = "the regular expressions of this object are too many or too large to compile";

/// Sizes of compiled expressions that are tried, in bytes. A small one must do for most.
const SIZES: [usize; 4] = [16 << 10, 128 << 10, 1 << 20, 4 << 20];

/// All expressions of a schema together, in bytes. Equal ones count once.
const SIZE_MAX: usize = 64 << 20;

/// Active states that cost as much for one character as a look at a value.
const STATES_PER_LOOK: usize = 64;

/// The work of expanding one Unicode class, and of case folding one code point.
const UNICODE_CLASS_WORK: usize = 32 << 10;
const FOLD_WORK: usize = 8;

/// The work of parsing one byte of an expression, and the fixed work of any attempt.
const SOURCE_WORK: usize = 256;
const ATTEMPT_WORK: usize = 4 << 10;

/// A compiled expression.
#[derive(Debug, Clone)]
pub struct Pattern {
    /// As it was written.
    pub text: String,
    matcher: Arc<Matcher>,
}

#[derive(Debug)]
struct Matcher {
    regex: Regex,
    /// `None` if `regex` matches the text as it is.
    alphabet: Option<Alphabet>,
    /// Looks that one character of a text costs.
    looks: usize,
    /// The first two repetition operators that follow each other.
    stacked: Option<String>,
    /// The first flag that Go does not have.
    foreign_flag: Option<char>,
}

/// The expressions of a schema: what is written often is compiled once.
#[derive(Debug)]
pub struct Patterns {
    known: BTreeMap<String, Pattern>,
    size: usize,
    work: usize,
    work_limit: usize,
}

impl Default for Patterns {
    fn default() -> Self {
        Self::with_work_limit(COMPILE_WORK_MAX)
    }
}

impl Pattern {
    pub fn is_match(&self, text: &str) -> bool {
        let Matcher { regex, alphabet, .. } = &*self.matcher;
        regex.is_match(&*alphabet.as_ref().map_or(text.into(), |alphabet| alphabet.encode(text)))
    }

    pub(crate) fn foreign_flag(&self) -> Option<char> {
        self.matcher.foreign_flag
    }

    /// The cost of a match, as a multiple of a look at a value.
    pub fn cost(&self, text: &str) -> usize {
        text.chars().count().saturating_mul(self.matcher.looks)
    }

    /// Returns the byte ranges of at most `limit` matches. As in Go, an empty match next to another does not count.
    pub fn find_all(&self, text: &str, limit: usize, meter: &mut Meter) -> Result<Vec<Range<usize>>, EvalError> {
        let Matcher { regex, alphabet, looks, .. } = &*self.matcher;
        let encoded = alphabet.as_ref().map_or(text.into(), |alphabet| alphabet.encode(text));
        // Both texts have the same number of characters, and matches come in order.
        let mut boundaries = encoded.char_indices().zip(text.char_indices()).peekable();
        let mut original = |offset: usize| {
            while boundaries.next_if(|((at, _), _)| *at < offset).is_some() {}
            boundaries.peek().map_or(text.len(), |(_, (at, _))| *at)
        };
        let mut found = Vec::new();
        let mut start = 0;
        let mut previous_end = None;
        while found.len() < limit && start <= encoded.len() {
            // A search may read to the end of the text before it settles on a short match.
            meter.work(VALUE_SIZE + (encoded.len() - start).saturating_mul(*looks) / 8)?;
            let Some(next) = regex.search(&Input::new(&*encoded).range(start..)) else { break };
            if !next.is_empty() || previous_end != Some(next.end()) {
                meter.allocate(VALUE_SIZE)?;
                found.push(original(next.start())..original(next.end()));
            }
            previous_end = Some(next.end());
            let following = encoded.get(next.end()..).and_then(|rest| rest.chars().next()).map_or(1, char::len_utf8);
            start = next.end() + if next.is_empty() { following } else { 0 };
        }
        Ok(found)
    }
}

impl Patterns {
    pub fn with_work_limit(work_limit: usize) -> Self {
        Self { known: BTreeMap::new(), size: 0, work: 0, work_limit }
    }

    /// Compiles an expression.
    ///
    /// # Errors
    /// What is wrong with it, like Go's `regexp` tells it.
    pub fn compile(&mut self, text: &str) -> Result<Pattern, String> {
        if let Some(known) = self.known.get(text) {
            return Ok(known.clone());
        }
        let matcher = self.build(text).map_err(|error| format!("error parsing regexp: {error}"))?;
        let pattern = Pattern { text: text.into(), matcher: Arc::new(matcher) };
        self.known.insert(text.into(), pattern.clone());
        Ok(pattern)
    }

    /// Like [`Self::compile`], but refuses stacked repetitions such as `a++`, as Go does. Stored schemas may have them.
    pub fn compile_strict(&mut self, text: &str) -> Result<Pattern, String> {
        let pattern = self.compile(text)?;
        match &pattern.matcher.stacked {
            Some(operators) => Err(format!("error parsing regexp: invalid nested repetition operator: `{operators}`")),
            None => Ok(pattern),
        }
    }

    /// Upper bound on the memory of all expressions, in bytes.
    pub fn bytes(&self) -> usize {
        self.size
    }

    /// The work so far, including that of failures and of the steps that the limit has prevented.
    pub fn work(&self) -> usize {
        self.work
    }

    /// Whether every new expression fails with [`TOO_MUCH_WORK`].
    pub fn is_exhausted(&self) -> bool {
        self.work > self.work_limit
    }

    fn charge(&mut self, work: usize) -> Result<(), String> {
        self.work = self.work.saturating_add(work);
        if self.is_exhausted() { Err(TOO_MUCH_WORK.into()) } else { Ok(()) }
    }

    fn build(&mut self, text: &str) -> Result<Matcher, String> {
        self.charge(text.len().saturating_mul(SOURCE_WORK).saturating_add(ATTEMPT_WORK))?;
        let translated = translate(text)?;
        self.charge(class_work(&translated))?;
        let parsed = regex_syntax::parse(&translated).map_err(|error| {
            let message = error.to_string();
            match message.lines().last().unwrap_or_default().trim_start_matches("error: ") {
                "unopened group" => format!("unexpected ): `{text}`"),
                "unclosed group" => format!("missing closing ): `{text}`"),
                other => other.to_owned(),
            }
        })?;
        let alphabet = Alphabet::of(&parsed);
        self.charge(alphabet.as_ref().map_or(0, |alphabet| alphabet.work(&parsed)))?;
        let expression = match &alphabet {
            Some(alphabet) => alphabet.rewrite(&parsed),
            None => parsed,
        };
        let (regex, size) = self.build_smallest(&expression)?;
        self.size += size.max(alphabet.as_ref().map_or(0, Alphabet::bytes));
        let looks = width::of(&expression).div_ceil(STATES_PER_LOOK).clamp(1, size / SIZES[0]);
        let foreign_flag = flags::foreign_flag(&translated);
        Ok(Matcher { regex, alphabet, looks, stacked: stacked_repetition(&translated), foreign_flag })
    }

    /// Returns the automaton and the first of [`SIZES`] that it fits into.
    fn build_smallest(&mut self, expression: &Hir) -> Result<(Regex, usize), String> {
        let bytes_left = SIZE_MAX.saturating_sub(self.size);
        for size in SIZES.into_iter().filter(|size| *size <= bytes_left) {
            self.charge(size)?;
            let config = Regex::config().nfa_size_limit(Some(size)).hybrid_cache_capacity(size);
            if let Ok(regex) = Regex::builder().configure(config).build_from_hir(expression) {
                return Ok((regex, size));
            }
        }
        Err(TOO_LARGE.into())
    }
}

/// Returns the work of compiling the classes of an expression, which is not proportional to its length.
fn class_work(translated: &str) -> usize {
    let count = |escapes: &[&str]| escapes.iter().map(|escape| translated.matches(*escape).count()).sum::<usize>();
    let expansion = count(&[r"\p", r"\P"]).saturating_mul(UNICODE_CLASS_WORK);
    let folding = folding::code_points(translated).saturating_mul(FOLD_WORK);
    // The parser sorts a class again for each item that it adds. ASCII has too few ranges for that to matter.
    let items = count(&[r"\x", r"\u", r"\U"]) + translated.chars().filter(|next| !next.is_ascii()).count();
    expansion.saturating_add(folding).saturating_add(items.saturating_mul(items))
}

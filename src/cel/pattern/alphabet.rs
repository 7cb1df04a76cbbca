//! Alphabet compression for regular expressions.
//!
//! The regex engine compiles a class to an automaton over UTF-8 bytes, and copies it for each repetition: `\p{L}{128}`
//! takes megabytes. But an expression tells only a few kinds of non-ASCII characters apart. Each kind gets one symbol,
//! and both the expression and the text are rewritten to these symbols. ASCII characters stand for themselves.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Repetition};

/// The first code point after ASCII, and the first symbol.
const FIRST: u32 = 0x80;
/// Limit on intervals. It keeps the symbols below the surrogates.
const INTERVALS_MAX: usize = 50_000;
/// Limit on the number of distinct sets times the number of intervals, which bounds the work of building an alphabet.
const WORK_MAX: usize = 1 << 20;
/// The work of visiting one interval for one class, in the unit of the evaluator's work counter.
const INTERVAL_WORK: usize = 32;

/// The non-ASCII code points of a class or a literal character, as half-open ranges.
type Ranges = Vec<(u32, u32)>;

/// Maps non-ASCII characters to symbols. Two characters share a symbol only if the expression treats them alike.
#[derive(Debug)]
pub struct Alphabet {
    /// The first code point of each interval, ascending from [`FIRST`].
    starts: Vec<u32>,
    /// The symbol of each interval.
    symbols: Vec<char>,
}

impl Alphabet {
    /// Builds the alphabet of an expression; `None` if it has too many different classes.
    pub fn of(expression: &Hir) -> Option<Self> {
        let mut sets = BTreeSet::new();
        collect_sets(expression, &mut sets);
        let bounds = sets.iter().flatten().flat_map(|(start, end)| [*start, *end]);
        let starts: Vec<u32> = bounds.chain([FIRST]).collect::<BTreeSet<_>>().into_iter().collect();
        if starts.len() > INTERVALS_MAX || sets.len().saturating_mul(starts.len()) > WORK_MAX {
            return None;
        }
        // Partition refinement: each set splits every kind into the part inside of it and the part outside.
        let mut kinds = vec![0_usize; starts.len()];
        let mut last_kind = 0;
        for set in &sets {
            let mut inside = BTreeMap::new();
            for range in set {
                for kind in kinds.get_mut(intervals(&starts, *range))? {
                    *kind = *inside.entry(*kind).or_insert_with(|| {
                        last_kind += 1;
                        last_kind
                    });
                }
            }
        }
        let mut numbers = BTreeMap::new();
        let symbol = |kind: usize| {
            let next = FIRST + u32::try_from(numbers.len()).ok()?;
            char::from_u32(*numbers.entry(kind).or_insert(next))
        };
        let symbols = kinds.into_iter().map(symbol).collect::<Option<_>>()?;
        Some(Self { starts, symbols })
    }

    /// Rewrites a text to symbols.
    pub fn encode<'t>(&self, text: &'t str) -> Cow<'t, str> {
        if text.is_ascii() { text.into() } else { text.chars().map(|next| self.symbol(next)).collect() }
    }

    /// Rewrites the expression that this alphabet was built from. Capture groups are dropped.
    pub fn rewrite(&self, expression: &Hir) -> Hir {
        match expression.kind() {
            HirKind::Literal(literal) => Hir::literal(self.encode(&String::from_utf8_lossy(&literal.0)).as_bytes()),
            HirKind::Class(Class::Unicode(class)) => Hir::class(Class::Unicode(self.rewrite_class(class))),
            HirKind::Repetition(repetition) => {
                let &Repetition { min, max, greedy, .. } = repetition;
                Hir::repetition(Repetition { min, max, greedy, sub: Box::new(self.rewrite(&repetition.sub)) })
            }
            HirKind::Capture(capture) => self.rewrite(&capture.sub),
            HirKind::Concat(parts) => Hir::concat(parts.iter().map(|part| self.rewrite(part)).collect()),
            HirKind::Alternation(parts) => Hir::alternation(parts.iter().map(|part| self.rewrite(part)).collect()),
            // The parser accepts a class of bytes only if it is ASCII.
            HirKind::Empty | HirKind::Look(_) | HirKind::Class(Class::Bytes(_)) => expression.clone(),
        }
    }

    /// An upper bound on the work of building this alphabet from `expression` and of rewriting `expression`.
    pub fn work(&self, expression: &Hir) -> usize {
        count_classes(expression).saturating_mul(self.starts.len()).saturating_mul(INTERVAL_WORK)
    }

    /// Its size in memory, in bytes.
    pub fn bytes(&self) -> usize {
        size_of_val(self.starts.as_slice()) + size_of_val(self.symbols.as_slice())
    }

    fn rewrite_class(&self, class: &ClassUnicode) -> ClassUnicode {
        let ascii = class.iter().filter(|range| range.start().is_ascii());
        let ascii = ascii.map(|range| ClassUnicodeRange::new(range.start(), range.end().min('\x7f')));
        let symbols = non_ascii(class).into_iter().filter_map(|range| self.symbols.get(intervals(&self.starts, range)));
        let symbols: BTreeSet<char> = symbols.flatten().copied().collect();
        ClassUnicode::new(ascii.chain(symbols.into_iter().map(|symbol| ClassUnicodeRange::new(symbol, symbol))))
    }

    fn symbol(&self, character: char) -> char {
        let interval = self.starts.partition_point(|start| *start <= u32::from(character)).checked_sub(1);
        interval.and_then(|interval| self.symbols.get(interval)).copied().unwrap_or(character)
    }
}

/// The indexes of the intervals that make up a range.
fn intervals(starts: &[u32], (start, end): (u32, u32)) -> std::ops::Range<usize> {
    starts.partition_point(|at| *at < start)..starts.partition_point(|at| *at < end)
}

fn non_ascii(class: &ClassUnicode) -> Ranges {
    let ranges = class.iter().filter(|range| !range.end().is_ascii());
    ranges.map(|range| (u32::from(range.start()).max(FIRST), u32::from(range.end()) + 1)).collect()
}

fn count_classes(expression: &Hir) -> usize {
    match expression.kind() {
        HirKind::Class(_) => 1,
        other => other.subs().iter().map(count_classes).sum(),
    }
}

fn collect_sets(expression: &Hir, sets: &mut BTreeSet<Ranges>) {
    match expression.kind() {
        HirKind::Literal(literal) => {
            let text = String::from_utf8_lossy(&literal.0);
            let points = text.chars().map(u32::from).filter(|point| *point >= FIRST);
            sets.extend(points.map(|point| vec![(point, point + 1)]));
        }
        HirKind::Class(Class::Unicode(class)) => drop(sets.insert(non_ascii(class))),
        other => other.subs().iter().for_each(|sub| collect_sets(sub, sets)),
    }
}

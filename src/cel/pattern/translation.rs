//! Translates a regular expression from Go's syntax to that of the `regex` crates.

use std::iter::Peekable;
use std::str::Chars;

pub(super) const TOO_LARGE: &str = "expression nests too deeply or is too large";

/// Repetitions in Go: `a{1001}` is refused.
const REPETITIONS_MAX: u32 = 1000;

/// Unicode classes (`\p`) in one expression. The parser expands each to several kilobytes before any size limit applies.
const UNICODE_CLASSES_MAX: usize = 1000;

/// Rewrites what Go reads in another way: classes like `\d` are ASCII only, `[` and `&&` within a class are characters, and
/// so is a `{` that starts no repetition.
pub(super) fn translate(text: &str) -> Result<String, String> {
    Translation { rest: text.chars().peekable(), out: String::new(), unicode_classes: 0 }.run()
}

struct Translation<'t> {
    rest: Peekable<Chars<'t>>,
    out: String,
    unicode_classes: usize,
}

impl Translation<'_> {
    fn run(mut self) -> Result<String, String> {
        while let Some(next) = self.rest.next() {
            match next {
                '\\' => self.escape()?,
                '[' => self.class()?,
                '{' => self.brace()?,
                '(' if self.rest.clone().take(2).eq("?)".chars()) => {
                    self.rest.next();
                    self.out.push_str("(?:");
                }
                other => self.out.push(other),
            }
        }
        if self.unicode_classes > UNICODE_CLASSES_MAX { Err(TOO_LARGE.into()) } else { Ok(self.out) }
    }

    fn escape(&mut self) -> Result<(), String> {
        let next = self.rest.next().ok_or("trailing backslash at end of expression: ``")?;
        match (ascii_class(next), next) {
            (Some(class), _) => self.out.extend(["[", class, "]"]),
            (None, 'b') => self.out.push_str(r"(?-u:\b)"),
            (None, 'B') => self.out.push_str(r"(?-u:\B)"),
            (None, 'Q') => self.quoted(),
            (None, other) => self.literal_escape(other),
        }
        Ok(())
    }

    /// `\<` is a character in Go, and the start of a word elsewhere.
    fn literal_escape(&mut self, next: char) {
        // An octal escape. A single digit other than 0 would be a backreference.
        if next == '0' || (next.is_digit(8) && self.rest.peek().is_some_and(|second| second.is_digit(8))) {
            let more = std::iter::from_fn(|| self.rest.next_if(|digit| digit.is_digit(8))).take(2);
            let value = [next].into_iter().chain(more).fold(0, |value, digit| value * 8 + digit as u32 - '0' as u32);
            self.out.push_str(&format!(r"\x{{{value:x}}}"));
            return;
        }
        if !matches!(next, '<' | '>') {
            self.out.push('\\');
        }
        self.out.push(next);
        self.unicode_classes += usize::from(matches!(next, 'p' | 'P'));
        self.braced_name(next);
    }

    /// `\Q...\E`.
    fn quoted(&mut self) {
        while let Some(next) = self.rest.next() {
            if next == '\\' && self.rest.next_if_eq(&'E').is_some() {
                return;
            }
            self.out.push_str(&regex_syntax::escape(next.encode_utf8(&mut [0; 4])));
        }
    }

    fn brace(&mut self) -> Result<(), String> {
        let inner: String = self.rest.clone().take_while(|next| *next != '}').take(16).collect();
        let (min, max) = inner.split_once(',').unwrap_or((&inner, ""));
        // For Go, a count with a leading zero is no number.
        let is_number = |text: &str| {
            matches!(text.as_bytes(), [b'0'] | [b'1'..=b'9', ..]) && text.bytes().all(|byte| byte.is_ascii_digit())
        };
        let closes = self.rest.clone().nth(inner.chars().count()) == Some('}');
        if !closes || !is_number(min) || !(max.is_empty() || is_number(max)) {
            self.out.push_str(r"\{");
            return Ok(());
        }
        let fits = |text: &str| text.is_empty() || text.parse::<u32>().is_ok_and(|count| count <= REPETITIONS_MAX);
        if !fits(min) || !fits(max) {
            return Err(format!("invalid repeat count: `{{{inner}}}`"));
        }
        self.out.push('{');
        Ok(())
    }

    fn class(&mut self) -> Result<(), String> {
        self.out.push('[');
        self.out.extend(self.rest.next_if_eq(&'^'));
        let mut first = true;
        loop {
            match self.rest.next().ok_or("missing closing ]")? {
                ']' if !first => break,
                '[' if self.rest.peek() == Some(&':') => self.named_class(),
                next => self.class_item(next)?,
            }
            first = false;
        }
        self.out.push(']');
        Ok(())
    }

    /// `[:alpha:]`.
    fn named_class(&mut self) {
        self.out.push('[');
        for next in self.rest.by_ref() {
            self.out.push(next);
            if next == ']' {
                break;
            }
        }
    }

    fn class_item(&mut self, next: char) -> Result<(), String> {
        if next == '\\'
            && let Some(class) = self.rest.peek().copied().and_then(ascii_class)
        {
            self.rest.next();
            let nested = if class.starts_with('^') { format!("[{class}]") } else { class.into() };
            self.out.push_str(&nested);
            return Ok(());
        }
        self.class_character(next)?;
        let mut ahead = self.rest.clone();
        if ahead.next() == Some('-') && ahead.next().is_some_and(|next| next != ']') {
            self.rest.next();
            self.out.push('-');
            let last = self.rest.next().ok_or("missing closing ]")?;
            self.class_character(last)?;
        }
        Ok(())
    }

    fn class_character(&mut self, next: char) -> Result<(), String> {
        match next {
            '\\' => {
                let next = self.rest.next().ok_or("missing closing ]")?;
                self.literal_escape(next);
            }
            '[' | ']' | '&' | '~' | '^' | '-' => self.out.extend(['\\', next]),
            other => self.out.push(other),
        }
        Ok(())
    }

    /// What follows `\p` or `\x` in braces. Go has no `\u`, but stored schemas may have it.
    fn braced_name(&mut self, escape: char) {
        if matches!(escape, 'p' | 'P' | 'x' | 'u' | 'U') && self.rest.peek() == Some(&'{') {
            for next in self.rest.by_ref() {
                self.out.push(next);
                if next == '}' {
                    break;
                }
            }
        }
    }
}

fn ascii_class(letter: char) -> Option<&'static str> {
    Some(match letter {
        'd' => "0-9",
        'D' => "^0-9",
        's' => r"\t\n\f\r\x20",
        'S' => r"^\t\n\f\r\x20",
        'w' => "0-9A-Za-z_",
        'W' => "^0-9A-Za-z_",
        _ => return None,
    })
}

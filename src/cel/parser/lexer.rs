//! Tokens, and the values of literals.

use crate::ast::Literal;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Ident,
    /// An identifier in backticks, which Kubernetes does not enable.
    QuotedIdent,
    Int,
    Uint,
    Float,
    /// A string or bytes.
    Quoted,
    /// `true`, `false` or `null`.
    Keyword,
    /// An operator, `in`, or punctuation.
    Symbol,
    /// Text that starts no token, up to and including the first character that does not fit.
    Invalid,
    End,
}

#[derive(Debug, Clone, Copy)]
pub struct Lexeme<'s> {
    pub kind: Kind,
    pub text: &'s str,
    pub offset: usize,
    /// Whether a minus sign belongs to this number. `offset` is then that of the sign.
    pub negative: bool,
}

/// Splits the source into tokens. The last one is [`Kind::End`] or [`Kind::Invalid`].
pub fn tokenize(source: &str) -> Vec<Lexeme<'_>> {
    let mut tokens = Vec::new();
    let mut rest = source;
    loop {
        rest = rest.trim_ascii_start();
        if rest.starts_with("//") {
            rest = rest.trim_start_matches(|next| next != '\n');
            continue;
        }
        let offset = source.len() - rest.len();
        if rest.is_empty() {
            tokens.push(Lexeme { kind: Kind::End, text: "<EOF>", offset, negative: false });
            return tokens;
        }
        let (kind, length) = scan(rest.as_bytes());
        let text;
        (text, rest) = rest.split_at(rest.ceil_char_boundary(length));
        tokens.push(Lexeme { kind, text, offset, negative: false });
        if kind == Kind::Invalid {
            return tokens;
        }
    }
}

fn span(bytes: &[u8], from: usize, accept: fn(&u8) -> bool) -> usize {
    from + bytes.iter().skip(from).take_while(|byte| accept(byte)).count()
}

fn scan(bytes: &[u8]) -> (Kind, usize) {
    match bytes {
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => scan_number(bytes),
        [b'"' | b'\'', ..] => scan_quoted(bytes, 0, false),
        [b'b' | b'B', b'"' | b'\'', ..] => scan_quoted(bytes, 1, false),
        [b'r' | b'R', b'"' | b'\'', ..] => scan_quoted(bytes, 1, true),
        [b'b' | b'B', b'r' | b'R', b'"' | b'\'', ..] => scan_quoted(bytes, 2, true),
        [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => {
            let end = span(bytes, 0, |byte| byte.is_ascii_alphanumeric() || *byte == b'_');
            match bytes.get(..end) {
                Some(b"true" | b"false" | b"null") => (Kind::Keyword, end),
                Some(b"in") => (Kind::Symbol, end),
                _ => (Kind::Ident, end),
            }
        }
        [b'`', ..] => {
            let end = span(bytes, 1, |byte| byte.is_ascii_alphanumeric() || b"_.-/ ".contains(byte));
            (if end > 1 && bytes.get(end) == Some(&b'`') { Kind::QuotedIdent } else { Kind::Invalid }, end + 1)
        }
        [b'=' | b'!' | b'<' | b'>', b'=', ..] | [b'&', b'&', ..] | [b'|', b'|', ..] => (Kind::Symbol, 2),
        [b'=' | b'&' | b'|', ..] => (Kind::Invalid, 2),
        [first, ..] if b"<>[]{}().,-!?:+*/%".contains(first) => (Kind::Symbol, 1),
        _ => (Kind::Invalid, 1),
    }
}

fn scan_number(bytes: &[u8]) -> (Kind, usize) {
    let integer = |end: usize| match bytes.get(end) {
        Some(b'u' | b'U') => (Kind::Uint, end + 1),
        _ => (Kind::Int, end),
    };
    if matches!(bytes, [b'0', b'x', digit, ..] if digit.is_ascii_hexdigit()) {
        return integer(span(bytes, 2, u8::is_ascii_hexdigit));
    }
    let whole = span(bytes, 0, u8::is_ascii_digit);
    let mut end = whole;
    if let Some([b'.', b'0'..=b'9', ..]) = bytes.get(end..) {
        end = span(bytes, end + 1, u8::is_ascii_digit);
    }
    if let Some([b'e' | b'E', b'0'..=b'9', ..] | [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..]) = bytes.get(end..) {
        end = span(bytes, end + 2, u8::is_ascii_digit);
    }
    if end == whole { integer(end) } else { (Kind::Float, end) }
}

/// Returns the one or three quotes that open a literal.
fn delimiter(bytes: &[u8]) -> &[u8] {
    let length = if bytes.starts_with(b"'''") || bytes.starts_with(b"\"\"\"") { 3 } else { 1 };
    bytes.get(..length).unwrap_or_default()
}

fn scan_quoted(bytes: &[u8], prefix: usize, raw: bool) -> (Kind, usize) {
    let quotes = delimiter(bytes.get(prefix..).unwrap_or_default());
    let mut at = prefix + quotes.len();
    loop {
        match bytes.get(at..).unwrap_or_default() {
            rest if rest.starts_with(quotes) => return (Kind::Quoted, at + quotes.len()),
            [] => return (Kind::Invalid, at),
            [b'\n' | b'\r', ..] if quotes.len() == 1 => return (Kind::Invalid, at + 1),
            [b'\\', rest @ ..] if !raw => match escape(rest) {
                Ok((_, length)) => at += 1 + length,
                Err(length) => return (Kind::Invalid, at + 1 + length),
            },
            _ => at += 1,
        }
    }
}

/// Reads the text after a backslash. Returns the value and the length, or the length up to the first wrong byte.
fn escape(bytes: &[u8]) -> Result<(u32, usize), usize> {
    let (start, end, radix) = match bytes.first() {
        Some(b'x' | b'X') => (1, 3, 16),
        Some(b'u') => (1, 5, 16),
        Some(b'U') => (1, 9, 16),
        Some(b'0'..=b'3') => (0, 3, 8),
        first => {
            let mut known = b"abfnrtv\"'\\?`".iter().zip(b"\x07\x08\x0c\n\r\t\x0b\"'\\?`");
            return known.find(|(letter, _)| Some(*letter) == first).map(|(_, value)| (u32::from(*value), 1)).ok_or(1);
        }
    };
    let digit = |at: usize| bytes.get(at).and_then(|byte| char::from(*byte).to_digit(radix)).ok_or(at + 1);
    Ok(((start..end).try_fold(0, |value, at| digit(at).map(|digit| value * radix + digit))?, end))
}

/// Returns the value of a literal token.
pub fn literal(token: Lexeme<'_>) -> Result<Literal, &'static str> {
    let sign = if token.negative { "-" } else { "" };
    let (digits, radix) = token.text.strip_prefix("0x").map_or((token.text, 10), |digits| (digits, 16));
    match (token.kind, token.text) {
        (Kind::Int, _) => {
            i64::from_str_radix(&format!("{sign}{digits}"), radix).map(Literal::Int).map_err(|_| "invalid int literal")
        }
        (Kind::Uint, _) => {
            let number = u64::from_str_radix(digits.trim_end_matches(['u', 'U']), radix);
            number.map(Literal::Uint).map_err(|_| "invalid uint literal")
        }
        (Kind::Float, text) => {
            let number = format!("{sign}{text}").parse().ok().filter(|number: &f64| number.is_finite());
            number.map(Literal::Double).ok_or("invalid double literal")
        }
        (Kind::Quoted, text) => unquote(text),
        (_, "null") => Ok(Literal::Null),
        (_, text) => Ok(Literal::Bool(text == "true")),
    }
}

fn unquote(text: &str) -> Result<Literal, &'static str> {
    const INVALID: &str = "unable to unescape string";
    let (prefix, quoted) = text.split_at(text.find(['"', '\'']).ok_or(INVALID)?);
    let is_bytes = prefix.contains(['b', 'B']);
    let is_raw = prefix.contains(['r', 'R']);
    let quotes = delimiter(quoted.as_bytes()).len();
    let body = quoted.get(quotes..quoted.len() - quotes).ok_or(INVALID)?.replace("\r\n", "\n").replace('\r', "\n");
    let mut out = Vec::with_capacity(body.len());
    let mut rest = body.as_bytes();
    while let [next, after @ ..] = rest {
        rest = after;
        if *next != b'\\' || is_raw {
            out.push(*next);
            continue;
        }
        let (value, length) = escape(after).map_err(|_| INVALID)?;
        rest = after.get(length..).ok_or(INVALID)?;
        if !is_bytes {
            let character = char::from_u32(value).ok_or("invalid unicode code point")?;
            out.extend(character.encode_utf8(&mut [0; 4]).bytes());
        } else if matches!(after, [b'u' | b'U', ..]) {
            return Err(INVALID);
        } else {
            out.push(value as u8);
        }
    }
    if is_bytes { Ok(Literal::Bytes(out)) } else { String::from_utf8(out).map(Literal::String).map_err(|_| INVALID) }
}

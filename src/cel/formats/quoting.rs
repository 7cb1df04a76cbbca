//! Go's `%q`, which error messages and `string.format` use.

use std::sync::LazyLock;

use regex_automata::meta::Regex;

/// Quotes a string as Go's `strconv.Quote` does.
pub fn quote(text: &str) -> String {
    quote_bytes(text.as_bytes())
}

/// Quotes bytes as Go's `strconv.Quote` does. A byte that is not part of valid UTF-8 becomes `\xNN`.
pub fn quote_bytes(bytes: &[u8]) -> String {
    let mut out = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match (short_escape(character), u32::from(character)) {
                (Some(escape), _) => out.push_str(escape),
                _ if is_printable(character) => out.push(character),
                (_, code @ ..0x80) => out.push_str(&format!("\\x{code:02x}")),
                (_, code @ ..0x1_0000) => out.push_str(&format!("\\u{code:04x}")),
                (_, code) => out.push_str(&format!("\\U{code:08x}")),
            }
        }
        for byte in chunk.invalid() {
            out.push_str(&format!("\\x{byte:02x}"));
        }
    }
    out.push('"');
    out
}

/// Returns the two-character escape sequence of a character, if it has one.
pub fn short_escape(character: char) -> Option<&'static str> {
    Some(match character {
        '\x07' => "\\a",
        '\x08' => "\\b",
        '\x0c' => "\\f",
        '\n' => "\\n",
        '\r' => "\\r",
        '\t' => "\\t",
        '\x0b' => "\\v",
        '\\' => "\\\\",
        '"' => "\\\"",
        _ => return None,
    })
}

/// Go's `unicode.IsPrint`: letters, marks, numbers, punctuation, symbols and the ASCII space.
fn is_printable(character: char) -> bool {
    static PRINTABLE: LazyLock<Option<Regex>> = LazyLock::new(|| Regex::new(r"[\pL\pM\pN\pP\pS]").ok());
    if character.is_ascii() {
        return !character.is_ascii_control();
    }
    PRINTABLE.as_ref().is_some_and(|printable| printable.is_match(character.encode_utf8(&mut [0; 4]).as_bytes()))
}

//! The output layer. Containers and other users choose much of the printed text, so it must not control the terminal.
//!
//! These macros replace the standard ones in this crate. Output for programs, such as JSON, uses `std::print!`.

use std::fmt::{Display, Write as _};

macro_rules! print {
    ($($text:tt)*) => { ::std::print!("{}", $crate::terminal::escape(&format_args!($($text)*))) };
}

macro_rules! println {
    () => { ::std::println!() };
    ($($text:tt)*) => { ::std::println!("{}", $crate::terminal::escape(&format_args!($($text)*))) };
}

macro_rules! eprint {
    ($($text:tt)*) => { ::std::eprint!("{}", $crate::terminal::escape(&format_args!($($text)*))) };
}

macro_rules! eprintln {
    () => { ::std::eprintln!() };
    ($($text:tt)*) => { ::std::eprintln!("{}", $crate::terminal::escape(&format_args!($($text)*))) };
}

/// Makes all control characters visible, except newlines and tabs. ESC and CR look as they do in kubectl.
pub fn escape(text: &dyn Display) -> String {
    let mut escaped = String::new();
    for character in text.to_string().chars() {
        match character {
            '\x1b' => escaped.push_str("^["),
            '\n' | '\t' => escaped.push(character),
            _ if character.is_control() => _ = write!(escaped, "{}", character.escape_default()),
            _ => escaped.push(character),
        }
    }
    escaped
}

/// Replaces the current line of standard error, which must be a terminal.
pub fn redraw(text: &str) {
    std::eprint!("\r\x1b[K{}", escape(&text));
}

#[cfg(test)]
mod tests {
    #[test]
    fn terminal_output_has_no_control_characters() {
        assert_eq!(super::escape(&"a\x1b[2J\r\x07\x08\x7f\u{9b}é\t\n"), "a^[[2J\\r\\u{7}\\u{8}\\u{7f}\\u{9b}é\t\n");
    }
}

//! The output layer. Containers and other users choose much of the printed text, so it must not control the terminal.
//!
//! These macros replace the standard ones here and in `shoal-cli`. Output for programs, such as JSON, uses `std::print!`.

use std::fmt::{Display, Write as _};
use std::io::IsTerminal as _;

#[macro_export]
macro_rules! print {
    ($($text:tt)*) => { ::std::print!("{}", $crate::terminal::escape(&format_args!($($text)*))) };
}

#[macro_export]
macro_rules! println {
    () => { ::std::println!() };
    ($($text:tt)*) => { ::std::println!("{}", $crate::terminal::escape(&format_args!($($text)*))) };
}

#[macro_export]
macro_rules! eprint {
    ($($text:tt)*) => { ::std::eprint!("{}", $crate::terminal::escape(&format_args!($($text)*))) };
}

#[macro_export]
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
    let text = escape(&text);
    let line = if cfg!(unix) { format!("\r\x1b[K{text}") } else { format!("\r{:79}\r{text:.79}", "") };
    // A command that outlives its terminal must not panic.
    let _ = std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes());
}

/// Whether standard error is read by a person who wants colours (`NO_COLOR` is the convention of no-color.org).
pub fn colours_stderr() -> bool {
    wants_colour() && std::io::stderr().is_terminal()
}

/// The same for standard output.
pub fn colours_stdout() -> bool {
    wants_colour() && std::io::stdout().is_terminal()
}

fn wants_colour() -> bool {
    let set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    // The legacy console of Windows prints escape sequences as text.
    let is_supported = cfg!(unix) || set("WT_SESSION");
    is_supported && !set("NO_COLOR") && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

#[cfg(test)]
mod tests {
    #[test]
    fn terminal_output_has_no_control_characters() {
        assert_eq!(super::escape(&"a\x1b[2J\r\x07\x08\x7f\u{9b}é\t\n"), "a^[[2J\\r\\u{7}\\u{8}\\u{7f}\\u{9b}é\t\n");
    }
}

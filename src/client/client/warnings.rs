//! Prints the `Warning` headers of API responses to standard error, each text once.

use std::collections::BTreeSet;
use std::io::Write as _;

use http::HeaderMap;
use parking_lot::Mutex;

/// Maximum number of texts remembered. Further warnings are printed each time.
const MAX_REMEMBERED: usize = 1024;

/// The warnings that a session has received.
#[derive(Default)]
pub(super) struct ServerWarnings {
    seen: Mutex<BTreeSet<String>>,
}

impl ServerWarnings {
    /// Returns the warnings of a response that no earlier response had.
    pub(super) fn take_new(&self, headers: &HeaderMap) -> Vec<String> {
        let values = headers.get_all(http::header::WARNING).iter();
        let mut warnings: Vec<_> = values.flat_map(|value| parse(&String::from_utf8_lossy(value.as_bytes()))).collect();
        let mut seen = self.seen.lock();
        warnings
            .retain(|text| if seen.len() < MAX_REMEMBERED { seen.insert(text.clone()) } else { !seen.contains(text) });
        warnings
    }
}

/// Prints a warning without the control characters that a server or a file put into it.
pub fn print(text: &str) {
    let label = if crate::terminal::colours_stderr() { "\x1b[1;33mwarning\x1b[0m" } else { "warning" };
    // A command that outlives its terminal must not panic.
    let _ = writeln!(std::io::stderr(), "{label}: {}", text.replace(char::is_control, " "));
}

/// The texts of a header of the form `299 - "text"`. A proxy can join several with commas.
fn parse(mut header: &str) -> Vec<String> {
    let mut texts = Vec::new();
    while let Some((code_and_agent, quoted)) = header.split_once('"') {
        let mut text = String::new();
        let mut characters = quoted.chars();
        while let Some(character) = characters.next().filter(|character| *character != '"') {
            text.extend(if character == '\\' { characters.next() } else { Some(character) });
        }
        if code_and_agent.trim_start_matches([',', ' ']).starts_with("299 ") {
            texts.push(text);
        }
        header = characters.as_str();
    }
    texts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_warning_is_unquoted_and_reported_once() {
        let mut headers = HeaderMap::new();
        for value in [r#"299 - "use \"a\", not b\\""#, r#"110 - "stale" "date", 299 - "größe", 299 - "c""#, "garbage"]
        {
            headers.append(http::header::WARNING, http::HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        let warnings = ServerWarnings::default();
        assert_eq!(warnings.take_new(&headers), [r#"use "a", not b\"#, "größe", "c"]);
        assert!(warnings.take_new(&headers).is_empty());
    }
}

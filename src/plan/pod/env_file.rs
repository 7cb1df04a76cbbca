//! The files that `fileKeyRef` reads, in the syntax of the kubelet's `pkg/kubelet/util/env`.
//!
//! An assignment is `NAME='value'`. The value is literal and may span lines. Errors never quote the file, because it
//! may hold credentials and events are widely readable.

use std::borrow::Cow;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::FileKeySelector;

/// Limit for the files that one container reads and the values that it takes from them, together.
pub const MAX_BYTES: usize = 1 << 20;
const BLANK: [char; 2] = [' ', '\t'];

/// The assignments of a file up to its first syntax error. As for a kubelet, an error after a key does not affect it.
#[derive(Debug, Default)]
pub struct EnvFile {
    /// `None` for a value that a runtime cannot pass on unchanged.
    values: BTreeMap<String, Option<String>>,
    error: Option<String>,
}

impl EnvFile {
    /// Parses a file. The first assignment of a name counts.
    pub fn parse(bytes: &[u8]) -> Self {
        let text = String::from_utf8_lossy(bytes);
        let is_lossy = matches!(text, Cow::Owned(_));
        let is_text =
            |value: &String| !value.chars().any(|c| c == '\0' || is_lossy && c == char::REPLACEMENT_CHARACTER);
        // A byte order mark would become part of the first name.
        let mut lines = (1..).zip(text.trim_start_matches('\u{FEFF}').trim_end_matches('\r').lines());
        let mut file = Self::default();
        while let Some((number, line)) = lines.next() {
            let line = line.trim_start_matches(BLANK);
            // Otherwise the first comment would hide the whole file.
            if line.starts_with('#') && line.contains('\r') && !text.contains('\n') {
                file.error = Some("line 1: lines must end with LF or CRLF, not CR".to_owned());
            }
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            match read_assignment(line, &mut lines) {
                Ok((name, value)) => drop(file.values.entry(name.to_owned()).or_insert(Some(value).filter(is_text))),
                Err(cause) => {
                    let cause = if line.contains('\0') { "NUL character; write the file as UTF-8" } else { cause };
                    file.error = Some(format!("line {number}: {cause}"));
                    break;
                }
            }
        }
        file
    }
}

/// The value that `wanted` selects; `None` if it is optional and absent. `file` is `None` if it does not exist.
///
/// # Errors
/// If the file is malformed before the key, the value is not text, or a required file or key is missing.
pub fn select<'a>(file: Option<&'a EnvFile>, wanted: &FileKeySelector) -> Result<Option<&'a str>, String> {
    let FileKeySelector { key, path, volume_name, optional } = wanted;
    let place = format!("file {path:?} of volume {volume_name:?}");
    let missing = match file.map(|file| (file.values.get(key), &file.error)) {
        Some((Some(Some(value)), _)) if !value.is_empty() => return Ok(Some(value)),
        Some((Some(None), _)) => return Err(format!("the value of key {key:?} in env {place} is not UTF-8 text")),
        Some((None, Some(error))) => return Err(format!("couldn't parse env {place}: {error}")),
        // A kubelet takes an empty value for a missing key too.
        Some(_) => format!("environment variable key {key:?} not found in {place}, or its value is empty"),
        None => format!("env {place} does not exist"),
    };
    if *optional == Some(true) { Ok(None) } else { Err(missing) }
}

/// Reads the assignment that starts in `line`, and takes the rest of a multi-line value from `lines`.
fn read_assignment<'a>(
    line: &'a str,
    lines: &mut impl Iterator<Item = (usize, &'a str)>,
) -> Result<(&'a str, String), &'static str> {
    let (name, rest) = line.split_once('=').ok_or("missing '='")?;
    if name.is_empty() {
        return Err("empty variable name");
    }
    if name.ends_with(BLANK) {
        return Err("whitespace before '=' is not allowed");
    }
    // As in a shell, `NAME= anything` assigns the empty string.
    if rest.starts_with(BLANK) {
        return Ok((name, String::new()));
    }
    let mut rest = rest.strip_prefix('\'').ok_or("value must be enclosed in single quotes")?;
    let mut value = String::new();
    loop {
        if let Some((last, after)) = rest.split_once('\'') {
            let after = after.trim_start_matches(BLANK);
            if !after.is_empty() && !after.starts_with('#') {
                return Err("unexpected content after closing quote");
            }
            return Ok((name, value + last));
        }
        value.push_str(rest);
        value.push('\n');
        rest = lines.next().ok_or("unclosed single quote")?.1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(optional: bool) -> FileKeySelector {
        FileKeySelector { key: "K".into(), path: "f".into(), volume_name: "v".into(), optional: Some(optional) }
    }

    #[test]
    fn env_files_have_the_kubelets_syntax() {
        for (text, expected) in [
            ("K='a b'", Ok(Some("a b"))),
            ("# c\n\n \tK='$(X) \\n \"#=' # c\n", Ok(Some("$(X) \\n \"#="))),
            ("A='1\nK=2'\r\nK='one\r\n\r\n# two'\r\n", Ok(Some("one\n\n# two"))),
            ("K='first'\nK='second'\nbroken", Ok(Some("first"))),
            ("\u{FEFF}K='\u{FFFD}'\r", Ok(Some("\u{FFFD}"))),
            ("K\0=\0'\0x\0'\0", Err("line 1: NUL character; write the file as UTF-8")),
            ("K=''", Ok(None)),
            ("K= 'x'\nK='y'", Ok(None)),
            ("export K='x'", Ok(None)),
            ("", Ok(None)),
            ("\nbroken\nK='x'", Err("line 2: missing '='")),
            ("# c\rK='x'\r", Err("line 1: lines must end with LF or CRLF, not CR")),
            ("='x'", Err("line 1: empty variable name")),
            ("K ='x'", Err("line 1: whitespace before '=' is not allowed")),
            ("K=x", Err("line 1: value must be enclosed in single quotes")),
            ("K=\"x\"", Err("line 1: value must be enclosed in single quotes")),
            ("K=", Err("line 1: value must be enclosed in single quotes")),
            ("K='x'y", Err("line 1: unexpected content after closing quote")),
            ("K='x\ny", Err("line 1: unclosed single quote")),
        ] {
            let file = EnvFile::parse(text.as_bytes());
            let expected = expected.map_err(|cause| format!("couldn't parse env file \"f\" of volume \"v\": {cause}"));
            assert_eq!(select(Some(&file), &wanted(true)), expected, "{text:?}");
        }
    }

    #[test]
    fn env_file_values_must_be_text() {
        for bytes in [&b"K='caf\xE9'"[..], b"K='a\0b'"] {
            assert!(select(Some(&EnvFile::parse(bytes)), &wanted(true)).unwrap_err().ends_with("is not UTF-8 text"));
        }
        assert_eq!(select(Some(&EnvFile::parse(b"# \xE9\nA='\xE9'\nK='x'")), &wanted(false)), Ok(Some("x")));
    }

    #[test]
    fn env_file_and_key_are_required_unless_optional() {
        assert_eq!(select(None, &wanted(true)), Ok(None));
        assert!(select(None, &wanted(false)).unwrap_err().ends_with("does not exist"));
        let error = select(Some(&EnvFile::parse(b"A='x'")), &wanted(false)).unwrap_err();
        assert!(error.starts_with("environment variable key \"K\" not found in file"), "{error}");
    }
}

//! Removes a manifest's values from error messages. The messages go to events, the status and support bundles, whose
//! readers may not be allowed to read the manifest.

use serde::de::IgnoredAny;

const REDACTED: &str = "<redacted>";
const INVALID_VALUE: &str = "Invalid value: ";
/// YAML reads an unquoted password that starts with `*` as an alias.
const UNKNOWN_ANCHOR: &str = "unknown anchor ";

/// `message` without the name of an unknown anchor, and without the objects and lists that validation errors quote,
/// such as a pod template with its environment.
pub(super) fn redact(message: &str) -> String {
    if let Some((before, rest)) = message.split_once(UNKNOWN_ANCHOR) {
        let advice = rest.rsplit_once("';").map_or_default(|(_, advice)| format!(";{advice}"));
        return format!("{before}{UNKNOWN_ANCHOR}{REDACTED}{advice}");
    }
    let mut redacted = String::new();
    let mut rest = message;
    while let Some((before, after)) = rest.split_once(INVALID_VALUE) {
        redacted.extend([before, INVALID_VALUE]);
        rest = after;
        if after.starts_with(['{', '[']) {
            redacted.push_str(REDACTED);
            rest = skip_json(after);
        }
    }
    redacted + rest
}

/// The text after the JSON value that `text` starts with; empty if the value is cut off.
fn skip_json(text: &str) -> &str {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => text.get(values.byte_offset()..).unwrap_or_default(),
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use shoal_kube::manifest::ParsedFile;

    use super::redact;

    #[test]
    fn manifest_errors_do_not_quote_a_password_that_is_read_as_an_alias() {
        let error = ParsedFile::parse("s.yaml", b"stringData:\n  p: *hunter2\n").unwrap_err().to_string();
        let expected = "s.yaml: line 2 column 6: unknown anchor <redacted>; quote a string that starts with `*`";
        assert_eq!(redact(&error), expected);
    }

    #[test]
    fn manifest_errors_keep_scalars_and_causes_but_not_objects() {
        for (message, expected) in [
            (
                r#"[a: Invalid value: {"env":[{"value":"p}: w"}]}: field is immutable, b: Invalid value: -1: too low]"#,
                "[a: Invalid value: <redacted>: field is immutable, b: Invalid value: -1: too low]",
            ),
            (r#"a: Invalid value: [{"value":"pw..."#, "a: Invalid value: <redacted>"),
        ] {
            assert_eq!(redact(message), expected);
        }
    }
}

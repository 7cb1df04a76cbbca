//! Secrets: their size, and what each type of them must have.

use std::collections::BTreeMap;

use base64::Engine as _;
use serde::de::IgnoredAny;

use super::causes::Causes;
use super::field::Field;
use super::small::{DATA_MAX, decoded};
use super::syntax;
use shoal_model::json_text;

/// Keys that a type must have.
const KEYS: &[(&str, &[&str])] = &[
    ("kubernetes.io/dockercfg", &[".dockercfg"]),
    ("kubernetes.io/dockerconfigjson", &[".dockerconfigjson"]),
    ("kubernetes.io/ssh-auth", &["ssh-privatekey"]),
    ("kubernetes.io/tls", &["tls.crt", "tls.key"]),
];
const ACCOUNT: &str = "kubernetes.io/service-account.name";

/// A secret.
pub fn secret(secret: &Field, found: &mut Causes) {
    let (data, kind) = (secret.get("data"), secret.get("type").text());
    let mut size = 0;
    for (key, item) in data.entries() {
        found.syntax_of(&item, key, syntax::data_key);
        size += decoded(item.text().len());
    }
    if size > DATA_MAX {
        found.too_long(&data, DATA_MAX);
    }
    let required = KEYS.iter().find(|(name, _)| *name == kind).map_or(&[][..], |(_, keys)| keys);
    for key in required {
        let item = data.entry(key);
        if !item.is_set() || item.is_empty() && kind == "kubernetes.io/ssh-auth" {
            found.required(&item, "");
        } else if kind.starts_with("kubernetes.io/docker")
            && let Some(why) = json_fault(item.text())
        {
            found.invalid_as(&item, "<secret contents redacted>", &why);
        }
    }
    let (meta, user, password) = (secret.get("metadata"), data.entry("username"), data.entry("password"));
    let annotations = meta.get("annotations");
    match kind {
        "kubernetes.io/service-account-token" if annotations.entry(ACCOUNT).is_empty() => {
            found.required(&annotations.entry(ACCOUNT), "");
        }
        // Either may be empty, and either may be missing.
        "kubernetes.io/basic-auth" if !user.is_set() && !password.is_set() => {
            found.required(&user, "");
            found.required(&password, "");
        }
        _ => {}
    }
}

/// Why base64 text stands for no JSON object, in the words of Go's decoder where they are few.
fn json_fault(text: &str) -> Option<String> {
    let bytes = base64::engine::general_purpose::STANDARD.decode(text).unwrap_or_default();
    let Err(error) = json_text::read::<Option<BTreeMap<String, Option<IgnoredAny>>>>(&bytes) else { return None };
    let first = bytes.iter().find(|byte| !byte.is_ascii_whitespace()).copied();
    Some(match first {
        None => "unexpected end of JSON input".to_owned(),
        Some(first) if !b"{[\"-0123456789tfn".contains(&first) => {
            format!("invalid character {:?} looking for beginning of value", char::from(first))
        }
        Some(_) => error.to_string(),
    })
}

/// What may not change of a secret: its type ever, the rest where it says so.
pub fn change(old: &Field, new: &Field, found: &mut Causes) {
    let kind = new.get("type");
    if old.get("type").value() != kind.value() {
        found.invalid(&kind, "field is immutable");
    }
    super::small::change(old, new, found);
}

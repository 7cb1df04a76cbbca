//! Product code decodes JSON and `MessagePack` only through the readers that have limits.
//!
//! `decoders.txt` counts the remaining direct uses of the libraries in each file. A count may only shrink.
//! `TIDY_BLESS=1` rewrites the list.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use super::imports::expanded_paths;
use super::tokens::product_tokens;
use super::{none, root, sources};

const LIST: &str = "tests/tidy/decoders.txt";

/// Each library, the file that may decode with it, and the replacement for all other files.
const LIBRARIES: [(&str, &str, &str); 2] = [
    (
        "serde_json",
        "src/model/json_text.rs",
        "`kube::decode` for bodies, `registry::parse` or `Object` for stored objects, or else `json_text::read`",
    ),
    ("rmp_serde", "src/model/message_pack.rs", "`shoal_model::message_pack`"),
];

/// A glob import counts because it hides the other names.
const DECODERS: [&str; 8] =
    ["from_slice", "from_str", "from_reader", "from_read", "from_read_ref", "Deserializer", "StreamDeserializer", "*"];

#[test]
fn product_code_uses_the_bounded_decoders() {
    let mut found = BTreeMap::new();
    for file in sources().iter().filter(|file| !file.name.ends_with("/tests.rs") && !file.name.contains("/tests/")) {
        for (library, owner, _) in LIBRARIES {
            if file.name != owner && file.text.contains(library) {
                found.insert(format!("{library} {}", file.name), count_uses(&file.text, library));
            }
        }
    }
    found.retain(|_, count| *count > 0);
    if std::env::var_os("TIDY_BLESS").is_some() {
        let lines: Vec<String> = found.iter().map(|(key, count)| format!("{count} {key}\n")).collect();
        fs::write(root().join(LIST), lines.concat()).unwrap();
    }
    let list = fs::read_to_string(root().join(LIST)).unwrap();
    let entries = list.lines().filter_map(|line| line.split_once(' '));
    let listed: BTreeMap<String, usize> = entries.map(|(count, key)| (key.into(), count.parse().unwrap())).collect();
    let mut faults = Vec::new();
    for key in found.keys().chain(listed.keys()).collect::<BTreeSet<_>>() {
        let [count, allowed] = [&found, &listed].map(|counts| counts.get(key).copied().unwrap_or(0));
        let (_, _, replacement) = LIBRARIES.iter().find(|(library, ..)| key.starts_with(library)).unwrap();
        if count != allowed {
            let remedy = if count > allowed { format!("use {replacement}") } else { format!("update {LIST}") };
            faults.push(format!("{key}: {count} direct uses of a decoder, {allowed} listed; {remedy}"));
        }
    }
    none(&faults);
}

#[test]
fn direct_decoding_is_found_in_every_notation() {
    for (source, expected) in [
        ("serde_json::from_slice::<A>(a); b.map(::serde_json::de::from_str)", 2),
        ("use serde_json::{Value, from_reader as load}; load(a); load(b)", 3),
        ("use serde_json as json; json::Deserializer::from_slice(a)", 1),
        ("use serde_json::*;", 1),
        ("use serde_json::Value as Json; a.parse::<Json>(); a.parse::<serde_json::Value>(); Json::from_str(a)", 3),
        ("rmp_serde::from_slice(a); rmp_serde::decode::from_read(a); rmp_serde::to_vec(a)", 2),
        ("use serde::Deserializer; serde_json::from_value(a); toml::from_str(a); a.parse::<u8>()", 0),
        ("// serde_json::from_str\n#[cfg(test)] mod tests { use serde_json::from_str; }", 0),
    ] {
        assert_eq!(count_uses(source, "serde_json") + count_uses(source, "rmp_serde"), expected, "{source}");
    }
}

fn count_uses(source: &str, library: &str) -> usize {
    // The marker distinguishes `parse::<T>`, which decodes a `T`, from other uses of the name `parse`.
    let source = source.replace(".parse::<", ".PARSE_AS <");
    let paths = expanded_paths(&product_tokens(&source));
    let is_in_library = |path: &[&str]| path.first() == Some(&library);
    let named = paths.iter().filter(|path| is_in_library(path) && path.iter().any(|name| DECODERS.contains(name)));
    let pairs = paths.iter().zip(paths.iter().skip(1));
    named.count() + pairs.filter(|(before, path)| **before == ["PARSE_AS"] && is_in_library(path)).count()
}

//! The reader, the writer and the lookups give the same results as `serde_json`.

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha12Rng;
use serde_json::json;

use super::*;

const DEPTH: usize = 100;
const DOCUMENT: &str =
    r#"{"a":[1,-2,0,3.5,1e3,true,null,{},[]],"b\"c":{"d":"é\n\u00e9\ud83d\ude00","long key of it":false}}"#;

fn written(value: &Value) -> String {
    let mut out = Vec::new();
    write_value(&mut out, value, DEPTH).unwrap();
    String::from_utf8(out).unwrap()
}

#[test]
fn strings_round_trip_with_any_character_at_any_position() {
    for character in ('\0'..='\u{a1}').chain(['\u{2028}', '😀']) {
        for (before, after) in (0..18).flat_map(|before| [0, 1, 3, 7, 9].map(|after| (before, after))) {
            let text = format!("{}{character}{}", "x".repeat(before), "!".repeat(after));
            let value = json!({ &text: [text] });
            assert_eq!(written(&value), value.to_string());
            assert_eq!(read(value.to_string().as_bytes(), DEPTH), Some(value));
        }
    }
}

#[test]
fn reader_agrees_with_serde_json_on_numbers_and_punctuation() {
    let numbers = "0 -0 00 01 +1 - 1. .5 1.0 1e 1E+2 1e999 1-1 -9223372036854775808 -9223372036854775809 \
                   18446744073709551615 18446744073709551616 0x1 é";
    let others =
        ["", " ", " [ ] ", "[,]", "[1,]", "[1 2]", "{\"a\":1,}", "{,}", "{\"a\"}", "{} x", "\"", "\"\\", "tru"];
    for text in numbers.split(' ').chain(others) {
        for text in [text.to_owned(), format!("[{text}]"), format!("{{ \"a\" :\t{text}\r\n}}")] {
            let expected = serde_json::from_str::<Value>(&text).ok();
            assert_eq!(
                read(text.as_bytes(), DEPTH).map(|value| written(&value)),
                expected.map(|value| value.to_string()),
                "{text}"
            );
        }
    }
}

#[test]
fn reader_agrees_with_serde_json_on_damaged_documents() {
    const BYTES: &[u8] = b"{}[]\",:\\ \t\n\x00\x7f\xc3\xff01-+.eEtfnux";
    let mut rng = ChaCha12Rng::seed_from_u64(1);
    let mut accepted = 0;
    for _ in 0..20_000 {
        let mut text = DOCUMENT.as_bytes().to_vec();
        for _ in 0..rng.random_range(1..3) {
            let (at, byte) = (rng.random_range(0..text.len()), BYTES[rng.random_range(0..BYTES.len())]);
            match rng.random_range(0..3) {
                0 => text[at] = byte,
                1 => text.insert(at, byte),
                _ => drop(text.remove(at)),
            }
        }
        let value = read(&text, DEPTH);
        assert_eq!(value, serde_json::from_slice(&text).ok(), "{}", String::from_utf8_lossy(&text));
        accepted += usize::from(value.is_some());
    }
    assert!(accepted > 1000, "{accepted}");
}

#[test]
fn reader_declines_duplicate_keys() {
    assert_eq!(read(br#"{"a":{"b":1,"\u0062":2}}"#, DEPTH), None);
}

#[test]
fn reader_and_writer_count_levels_alike() {
    let value = json!([{ "a": [] }]);
    for (levels, fits) in [(2, false), (3, true)] {
        assert_eq!(read(value.to_string().as_bytes(), levels).is_some(), fits);
        assert_eq!(write_value(&mut Vec::new(), &value, levels).is_ok(), fits);
    }
}

#[test]
fn tree_skipping_accepts_only_nested_objects() {
    let tree = r#"{".":{},"k:{\"a\":\"\\\"}":{"f:b":{}}}"#;
    assert_eq!(Reader::new(&format!("{tree},")).skip_tree(3), Some(tree.as_bytes()));
    assert_eq!(Reader::new(tree).skip_tree(2), None);
    for text in [r#"{"a":1}"#, r#"{"a":{},}"#, r#"{"a":{}"#, r#"{"a"{}}"#, r#"{"\u":{}}"#, "{ }", "[]", "{\"\n\":{}}"] {
        assert_eq!(Reader::new(text).skip_tree(DEPTH), None, "{text}");
    }
}

#[test]
fn lookup_agrees_with_json_pointer() {
    let keys = ["", "a", "ab", "abcd", "abxd", "abcdefghi", "abcdxfghi", "a/b", "a~b", "é", "abcdefgh-ijklmnop", "z"];
    let inner: Value = keys.into_iter().map(|key| (key.to_owned(), json!([key]))).collect();
    let value = json!({ "a": inner, "": inner });
    let steps = keys.into_iter().chain(["a~1b", "a~0b", "abce", "abcdefgh+ijklmnop", "b", "0", "1"]);
    for step in steps {
        for pointer in [step.to_owned(), format!("/{step}"), format!("/a/{step}"), format!("//{step}/0")] {
            assert_eq!(at(&value, &pointer), value.pointer(&pointer).unwrap_or(&Value::Null), "{pointer}");
        }
    }
}

#[test]
fn no_key_is_special_to_either_reader() {
    for key in ["$serde_json::private::RawValue", "$serde_json::private::Number"] {
        for text in ["1", r#"{"privileged":true}"#, "not JSON"] {
            let value = json!({ "spec": { key: text } });
            assert_eq!(serde_json::from_str::<Value>(&written(&value)).unwrap(), value);
            assert_eq!(read(written(&value).as_bytes(), DEPTH), Some(value));
        }
    }
}

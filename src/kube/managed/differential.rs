//! Detached managers store the same text as attached ones, on generated objects of every built-in kind.

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha12Rng;
use serde_json::{Map, Value, json};

use super::{Managers, Writer, merge_own, note_own, note_update, take_managers};
use crate::object::managed_span::{BEGIN, END};
use crate::resource::Resource;
use crate::schema::{self, Leaf, Node, Type};
use crate::{default, fuzz, json};
use shoal_model::Timestamp;

/// Few texts, so that list items repeat their keys. They sort differently with and without their quotes and escapes.
const TEXTS: [&str; 6] = ["a", "a!", "a\"b\\", "spec", "é", "status"];

fn object(kind: &Type, depth: usize, rng: &mut ChaCha12Rng) -> Value {
    let mut fields = Map::new();
    for field in kind.fields().filter(|field| field.name() != "managedFields") {
        let is_likely = field.required || ["metadata", "spec", "status", "template"].contains(&field.name());
        if depth < 8 && rng.random_bool(if is_likely { 0.9 } else { 0.2 }) {
            fields.insert(field.name().to_owned(), value(&field.node, depth + 1, rng));
        }
    }
    fields.into()
}

fn value(node: &Node, depth: usize, rng: &mut ChaCha12Rng) -> Value {
    let text = |rng: &mut ChaCha12Rng| TEXTS[rng.random_range(0..TEXTS.len())].to_owned();
    match node {
        Node::Object(id) => object(schema::type_by_id(*id).unwrap(), depth, rng),
        Node::List(item) => (0..rng.random_range(0..4)).map(|_| value(item, depth + 1, rng)).collect(),
        Node::Map(item) => (0..rng.random_range(0..3)).map(|_| (text(rng), value(item, depth + 1, rng))).collect(),
        Node::Leaf(Leaf::Bool) => rng.random_bool(0.5).into(),
        Node::Leaf(Leaf::Int32 | Leaf::Int64 | Leaf::Float) => rng.random_range(0..3).into(),
        Node::Leaf(Leaf::Any | Leaf::AnyObject) => json!({ "spec": { text(rng): [1], "status": {} } }),
        Node::Leaf(_) => text(rng).into(),
    }
}

fn generated(resource: &Resource, rng: &mut ChaCha12Rng) -> Value {
    let mut object = object(schema::type_of(resource.type_name).unwrap(), 0, rng);
    json_patch::merge(&mut object, &json!({ "metadata": { "name": "a" } }));
    default::apply(resource, &mut object);
    object
}

/// Stores an object with attached managers, and reads it back with detached ones.
fn detach(object: &Value) -> (Value, Managers) {
    let mut bare = object.clone();
    let span = take_managers(&mut bare).map(|list| [BEGIN, list.to_string().as_bytes(), END].concat());
    let (text, managers) = Managers::detach(&[b"{", &*span.unwrap_or_default(), b"}"].concat().into()).unwrap();
    assert_eq!(text, "{}");
    (bare, managers)
}

fn assert_same(attached: &Value, mut detached: Value, mut managers: Managers) {
    let mut text = Vec::new();
    managers.write(&mut text, usize::MAX).unwrap();
    let expected = serde_json::to_string(json::list(attached, "/metadata/managedFields")).unwrap();
    assert_eq!(String::from_utf8(text).unwrap(), expected);
    managers.attach(&mut detached);
    assert_eq!(&detached, attached);
}

fn writer<'a>(manager: &'a str, subresource: Option<&'a str>, second: i64) -> Writer<'a> {
    Writer { manager, is_named: true, api_version: "v1", subresource, now: Timestamp(second * 1_000_000) }
}

fn create(resource: &Resource, rng: &mut ChaCha12Rng) -> Value {
    let mut attached = generated(resource, rng);
    let (mut detached, mut managers) = (attached.clone(), Managers::detached());
    note_update(resource, None, &mut attached, &writer("m0", None, 0));
    managers.note_update(resource, None, &mut detached, &writer("m0", None, 0));
    assert_same(&attached, detached, managers);
    attached
}

/// Writes one part of another object over `old`, as an update or as a controller's apply.
fn update(resource: &Resource, old: &Value, second: i64, rng: &mut ChaCha12Rng) -> Value {
    let other = generated(resource, rng);
    let manager = format!("m{}", rng.random_range(0..if second % 2 == 0 { 2 } else { 1000 }));
    let part = ["spec", "status", "metadata"][rng.random_range(0..3)];
    let by = writer(&manager, (part == "status").then_some(part), second / 3);
    let config = json!({ part: other.get(part).unwrap_or(&json!({})) });
    let (bare, mut managers) = detach(old);
    assert_same(old, bare.clone(), managers.clone());
    let (mut attached, mut detached) = (old.clone(), bare.clone());
    merge_own(&mut attached, &config);
    merge_own(&mut detached, &config);
    if part != "spec" && rng.random_bool(0.5) {
        note_own(resource, old, &mut attached, &config, &by);
        managers.note_own(resource, &bare, &mut detached, &config, &by);
    } else {
        note_update(resource, Some(old), &mut attached, &by);
        managers.note_update(resource, Some(&bare), &mut detached, &by);
    }
    assert_same(&attached, detached, managers);
    attached
}

#[test]
fn detached_managers_match_attached_ones_on_create() {
    let mut rng = ChaCha12Rng::seed_from_u64(1);
    for resource in fuzz::rows() {
        for _ in 0..20 {
            create(resource, &mut rng);
        }
    }
}

#[test]
fn detached_managers_match_attached_ones_through_updates() {
    let mut rng = ChaCha12Rng::seed_from_u64(2);
    let mut joined = 0;
    for resource in fuzz::rows() {
        let mut object = create(resource, &mut rng);
        for second in 0..if resource.kind == "Pod" { 120 } else { 12 } {
            object = update(resource, &object, second, &mut rng);
            let is_joined = |entry: &Value| entry["manager"] == "ancient-changes";
            joined += usize::from(json::list(&object, "/metadata/managedFields").iter().any(is_joined));
        }
    }
    assert!(joined > 0, "no history had enough managers to join the oldest");
}

#[test]
fn managers_in_another_form_are_not_detached() {
    let stored = |list: &str| {
        let span = [BEGIN, list.as_bytes(), END].concat();
        Managers::detach(&[b"{\"metadata\":{", &*span, b"\"name\":\"a\"}}"].concat().into()).is_some()
    };
    let usual =
        r#"[{"apiVersion":"v1","fieldsType":"FieldsV1","fieldsV1":{"f:a":{}},"manager":"m","operation":"Apply"}]"#;
    assert!(stored(usual));
    for (from, to) in [("{}", "1"), (r#""f:a":{}"#, ""), (r#""m""#, r#""""#), ("Apply", "Other"), ("FieldsV1", "V2")] {
        assert!(!stored(&usual.replace(from, to)), "{from}");
    }
}

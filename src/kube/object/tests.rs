//! What is stored can be read, by every type that reads it; what cannot be read is an object all the same.

mod documents;

use k8s_openapi::api::core;
use serde_json::{Value, json};

use self::documents::Draw;
use super::*;
use crate::decode::{Format, Limits, decode};
use crate::fuzz::{accept, headed, lost, through_type};
use crate::resource::{TABLE, id};
use crate::schema::{Node, Type, type_by_id, type_of};
use crate::{default, fuzz, patch, schema};
use shoal_model::ResourceId;

/// Documents of each kind.
const DRAWN: u64 = 400;

#[test]
fn what_the_api_accepts_every_reader_can_decode_and_nothing_is_lost() {
    // Schemas hold schemas, which typed readers reduce to the words that they know.
    for row in fuzz::rows().filter(|row| row.id != id::CUSTOM_RESOURCE_DEFINITIONS) {
        let kind = type_of(row.type_name).unwrap();
        let accepted = (0..DRAWN).filter(|seed| accept(row, Draw::new(*seed, 3_000).object(kind, 0))).count();
        assert!(accepted > DRAWN as usize / 4, "{}: only {accepted} of {DRAWN} were accepted", row.kind);
    }
}

/// Records of unknown origin: whatever passes for readable is.
#[test]
fn whatever_passes_for_readable_every_reader_can_decode() {
    for row in fuzz::rows().filter(|row| row.stored_as.is_none()) {
        let (kind, mut readable) = (type_of(row.type_name).unwrap(), 0);
        for seed in 0..DRAWN {
            let mut draw = Draw::new(seed, 40);
            let mut document = draw.object(kind, 0);
            if draw.below(8) > 0 {
                document = headed(row, document);
            }
            let bytes = document.to_string();
            let object = Object::read(row.key("a", "b"), Revision(1), bytes.clone().into());
            assert_eq!(object.is_readable(), check(&row.id.to_string(), &document).is_ok(), "{bytes}");
            if object.is_readable() {
                readable += 1;
                assert_same_heads(&object.key.resource, &document, bytes.as_bytes());
                through_type(row, bytes.as_bytes())
                    .unwrap_or_else(|error| panic!("{} {seed}: {error}: {bytes}", row.kind));
            }
        }
        assert!((1..DRAWN).contains(&readable), "{}: {readable} of {DRAWN}", row.kind);
    }
}

/// Compares the two shortcuts with the general reader.
fn assert_same_heads(resource: &str, document: &Value, bytes: &[u8]) {
    let parts = |head: Head| (head.metadata, head.node, head.phase, head.status_tail);
    let expected = parts(Head::read(resource, bytes).unwrap());
    assert_eq!(parts(Head::skim(resource, bytes).unwrap()), expected, "{document}");
    assert_eq!(parts(CheckedHead::of(resource, document, expected.3).unwrap().0), expected, "{document}");
}

/// The type's schema as a definition of a custom resource has it, everything within written out.
fn inlined(kind: &Type) -> Value {
    let properties = kind.fields().map(|entry| (entry.name().to_owned(), property(&entry.node)));
    json!({ "type": "object", "properties": properties.collect::<serde_json::Map<_, _>>() })
}

fn property(node: &Node) -> Value {
    match node {
        Node::Object(id) => inlined(type_by_id(*id).unwrap()),
        Node::List(item) => json!({ "type": "array", "items": property(item) }),
        Node::Map(value) => json!({ "type": "object", "additionalProperties": property(value) }),
        Node::Leaf(_) => json!({ "type": "string" }),
    }
}

/// Operators' resources hold whole pod templates, and so do their definitions.
#[test]
fn a_definition_that_embeds_a_whole_pod_is_accepted_and_can_be_patched() {
    let row = TABLE.iter().find(|row| row.id == id::CUSTOM_RESOURCE_DEFINITIONS).unwrap();
    let template = inlined(type_of("io.k8s.api.core.v1.PodTemplateSpec").unwrap());
    let spec = json!({ "type": "object", "properties": { "jobs": { "type": "array", "items": { "type": "object",
        "properties": { "template": template } } } } });
    let schema = json!({ "type": "object", "properties": { "spec": spec } });
    let body = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": { "name": "a.b" },
        "spec": { "group": "b", "names": { "kind": "A", "plural": "a" }, "scope": "Namespaced",
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } }] },
    });
    let yaml = serde_saphyr::to_string(&body).unwrap();
    for (text, format) in [(body.to_string(), Format::Json), (yaml, Format::Yaml)] {
        let mut decoded = decode(text.as_bytes(), format, Limits::REQUEST).unwrap().value;
        assert_eq!(schema::check(row.type_name, &decoded), []);
        default::apply(row, &mut decoded);
        assert_eq!(check(&row.id.to_string(), &decoded), Ok(()));
        assert_eq!(lost(&body, &through_type(row, decoded.to_string().as_bytes()).unwrap(), ""), None);
        let label = json!({ "metadata": { "labels": { "a": "b" } } });
        for kind in [patch::Kind::Merge, patch::Kind::Strategic] {
            let patched = patch::apply(kind, row.type_name, &decoded, &label).unwrap();
            assert_eq!(patched["spec"], decoded["spec"]);
        }
        let add = json!([{ "op": "add", "path": "/metadata/labels", "value": { "a": "b" } }]);
        assert!(patch::apply(patch::Kind::Json, row.type_name, &decoded, &add).is_ok());
    }
}

fn read(resource: ResourceId, bytes: &str) -> Object {
    Object::read(ObjectKey::new(resource, "a", "b"), Revision(7), bytes.to_owned().into())
}

#[test]
fn an_unreadable_record_says_why_and_keeps_what_can_be_known_of_it() {
    for (resource, bytes, reason, uid) in [
        (id::PODS, "{", "EOF while parsing an object at line 1 column 1", ""),
        (id::PODS, "", "EOF while parsing a value at line 1 column 0", ""),
        (id::PODS, "[]", "invalid type: sequence, expected an object at line 1 column 0", ""),
        (id::NODES, "{}", "missing field `metadata` at line 1 column 2", ""),
        (id::NODES, "{\"metadata\":{}} x", "trailing characters at line 1 column 17", ""),
        (
            id::CONFIG_MAPS,
            r#"{"metadata":{"uid":"u","managedFields":[{"time":""}]}}"#,
            "metadata.managedFields.time: parsing time",
            "u",
        ),
        (
            id::PODS,
            r#"{"metadata":{"uid":"u"},"spec":{"nodeName":"n","containers":[{"name":"c","resources":{"limits":{"cpu":null}}}]}}"#,
            "spec.containers.resources.limits: invalid type: null, expected string at line 1 column",
            "u",
        ),
    ] {
        let object = read(resource, bytes);
        let fault = object.fault().unwrap_or_else(|| panic!("{bytes} is readable"));
        assert!(fault.reason.starts_with(reason), "{}", fault.reason);
        assert_eq!(object.uid(), uid, "{bytes}");
        assert_eq!(object.view::<core::v1::Pod>().map(drop), Err(fault));
    }
}

#[test]
fn a_record_deeper_than_a_decoder_goes_is_unreadable_and_does_no_harm() {
    let deep = |levels: usize| "{\"a\":".repeat(levels) + "1" + &"}".repeat(levels);
    for (levels, fits) in [(100, true), (150, false), (400_000, false)] {
        for bytes in [
            format!(r#"{{"metadata":{{"uid":"u","managedFields":[{{"fieldsV1":{}}}]}}}}"#, deep(levels)),
            format!(r#"{{"metadata":{{"uid":"u"}},"unknown":{}}}"#, deep(levels)),
        ] {
            let object = read(id::CONFIG_MAPS, &bytes);
            assert_eq!((object.is_readable(), object.uid()), (fits, "u"), "{levels}");
        }
    }
}

#[test]
fn kinds_that_are_not_served_are_read_by_their_metadata() {
    let key = ObjectKey { resource: "widgets.example.com".into(), namespace: "a".into(), name: "b".into() };
    let object = Object::new(key, Revision(1), r#"{"metadata":{"uid":"u"},"spec":[1,null]}"#.into()).unwrap();
    assert_eq!(object.uid(), "u");
}

#[test]
fn typed_status_reads_the_status_wherever_it_is() {
    let metadata = "\"metadata\":{\t\"managedFields\":[{\"manager\":\"m\"}],\t\"name\":\"a\"}";
    let (spec, status) = (r#""spec":{"containers":[]}"#, r#""status":{"phase":"Running"}"#);
    let escaped = r#""st\u0061tus":{"phase":"Running"}"#;
    for (fields, is_skipped) in
        [([metadata, spec, status], true), ([status, metadata, spec], false), ([metadata, spec, escaped], false)]
    {
        let key = ObjectKey::new(crate::resource::id::PODS, "default", "a");
        let pod = Object::new(key, Revision(1), format!("{{{}}}", fields.join(",")).into()).unwrap();
        let read: k8s_openapi::api::core::v1::PodStatus = pod.typed_status().unwrap().unwrap();
        let tail = pod.status_tail.map(|length| length as usize);
        assert_eq!((read.phase.as_deref(), tail), (Some("Running"), is_skipped.then_some(status.len() + 1)));
    }
}

#[test]
fn derive_keeps_two_types() {
    let key = ObjectKey::new(crate::resource::id::PODS, "default", "a");
    let pod = Object::new(key, Revision(1), r#"{"metadata":{}}"#.into()).unwrap();
    for offered in [1, 2] {
        assert_eq!(*pod.derive(|_| Ok(offered)).unwrap(), 1_u8);
        assert_eq!(*pod.derive(|_| Ok(u16::from(offered))).unwrap(), 1);
    }
}

//! Answers in protobuf: objects, lists, watches, failures, and what has no such form.

use shoal_kube::decode::{Format, Limits, decode};

use super::*;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const MEDIA: &str = "application/vnd.kubernetes.protobuf";

/// Code, type and bytes of an answer to who accepts `accept`.
async fn asked(api: &TestApi, method: &str, path: &str, accept: &str) -> (u16, String, Bytes) {
    let request = Request::builder().method(method).uri(path).header(ACCEPT, accept).body(body::empty()).unwrap();
    let response = api.raw(request, Some(Identity::admin())).await;
    let (head, body) = response.into_parts();
    let media = head.headers[CONTENT_TYPE].to_str().unwrap().to_owned();
    (head.status.as_u16(), media, body.collect().await.unwrap().to_bytes())
}

fn object(bytes: &[u8]) -> Value {
    decode(bytes, Format::Protobuf, Limits::REQUEST).unwrap().value
}

#[tokio::test]
async fn an_object_in_protobuf_is_the_same_and_a_list_has_each_as_it_is() {
    let api = TestApi::start().await;
    let mut messages = Vec::new();
    for name in ["a", "b"] {
        let made = api.ok("POST", MAPS, config_map(name, "1")).await;
        let (code, media, bytes) = asked(&api, "GET", &format!("{MAPS}/{name}"), MEDIA).await;
        assert_eq!((code, &*media, object(&bytes)), (200, MEDIA, made));
        // The envelope of a ConfigMap has as many bytes whatever is in it, up to the length of the message.
        messages.push(bytes.slice(22..));
    }
    let (code, media, list) = asked(&api, "GET", MAPS, &format!("{MEDIA},application/json")).await;
    assert_eq!((code, &*media), (200, MEDIA));
    let at = |message: &Bytes| list.windows(message.len()).position(|part| part == message);
    let places: Vec<usize> = messages.iter().filter_map(at).collect();
    assert!(places.len() == 2 && places[0] < places[1], "{places:?} of {} bytes", list.len());
    assert_eq!(places[1] + messages[1].len(), list.len(), "nothing comes after the last");
}

#[tokio::test]
async fn eviction_is_accepted_as_v1beta1_in_protobuf() {
    let api = TestApi::start().await;
    let pods = "/api/v1/namespaces/default/pods";
    let spec = json!({ "containers": [{ "name": "main", "image": "app" }] });
    api.ok("POST", pods, json!({ "metadata": { "name": "p" }, "spec": spec })).await;
    let eviction = b"k8s\0\x0a\x1a\x0a\x0epolicy/v1beta1\x12\x08Eviction\x12\x05\x0a\x03\x0a\x01p";
    let headers = [(CONTENT_TYPE.as_str(), MEDIA)];
    let response = api.with("POST", &format!("{pods}/p/eviction"), &headers, eviction.as_slice()).await;
    assert_eq!(response.code, 201, "{response:?}");
    assert_eq!(api.send("GET", &format!("{pods}/p"), Value::Null).await.code, 404);
}

#[tokio::test]
async fn a_failure_is_a_status_in_protobuf_and_what_has_no_such_form_is_json() {
    let api = TestApi::start().await;
    let (code, media, bytes) = asked(&api, "GET", &format!("{MAPS}/none"), MEDIA).await;
    assert_eq!((code, &*media, &bytes[..4]), (404, MEDIA, &b"k8s\0"[..]));
    assert!(bytes.windows(8).any(|part| part == b"NotFound"));
    let (code, media, _) = asked(&api, "GET", "/api", &format!("{MEDIA},application/json")).await;
    assert_eq!((code, &*media), (200, "application/json"));
}

#[tokio::test]
async fn events_of_a_watch_in_protobuf_have_their_length_before_them() {
    let api = TestApi::start().await;
    let made = api.ok("POST", MAPS, config_map("a", "1")).await;
    let path = format!("{MAPS}?watch=1&timeoutSeconds=1");
    let (code, media, bytes) = asked(&api, "GET", &path, MEDIA).await;
    assert_eq!((code, &*media), (200, "application/vnd.kubernetes.protobuf;stream=watch"));
    let length = u32::from_be_bytes(bytes[..4].try_into().unwrap()) as usize;
    assert_eq!(bytes.len(), length + 4, "one event");
    assert_eq!(&bytes[4..11], b"\x0a\x05ADDED");
    let start = bytes.windows(4).position(|part| part == b"k8s\0").unwrap();
    assert_eq!(object(&bytes[start..]), made);
}

#[tokio::test]
async fn metadata_alone_comes_in_protobuf_from_gets_lists_and_watches() {
    let api = TestApi::start().await;
    api.ok("POST", MAPS, json!({ "metadata": { "name": "a" }, "data": { "k": "the content" } })).await;
    let has = |bytes: &[u8], part: &[u8]| bytes.windows(part.len()).any(|one| one == part);
    let (_, _, whole) = asked(&api, "GET", &format!("{MAPS}/a"), MEDIA).await;
    // Field 1 of the message, whose first field is the name.
    let name = whole.windows(3).position(|part| part == b"\x0a\x01a").unwrap();
    let metadata = &whole[name..name + 12];
    for (rest, list) in [("/a", ""), ("", "List"), ("?watch=1&timeoutSeconds=1", "")] {
        let kind = format!("PartialObjectMetadata{list}");
        let accept = format!("{MEDIA};as={kind};g=meta.k8s.io;v=v1");
        let (code, media, bytes) = asked(&api, "GET", &format!("{MAPS}{rest}"), &accept).await;
        assert!(code == 200 && media.starts_with(MEDIA), "{rest}: {code} {media}");
        assert!(has(&bytes, kind.as_bytes()) && has(&bytes, metadata) && !has(&bytes, b"the content"), "{bytes:?}");
    }
}

//! Edge cases of the wire protocol, as a table of requests with parts of their answers.

use super::*;
use shoal_kube::decode::{self, Format, Limits};

/// Sends `METHOD PATH [| HEADER: VALUE]... [| BODY]`. `POD` and `CONTAINER` try a pod with these fields more.
pub(super) async fn ask(api: &TestApi, line: &str) -> TestResponse {
    let (method, rest) = line.split_once(' ').unwrap();
    let pod = |container: &str, spec: &str| {
        format!(
            "pods?dryRun=All | {{metadata: {{name: x}}, spec: {{containers: [{{name: c, image: i, {container}}}], {spec}}}}}"
        )
    };
    let (method, kind, rest) = match method {
        "POD" => ("POST", "json", pod("", rest)),
        "CONTAINER" => ("POST", "json", pod(rest, "volumes: [{name: v, emptyDir: {}}]")),
        "MERGE" => ("PATCH", "merge-patch+json", rest.to_owned()),
        "PATCH" => ("PATCH", "json-patch+json", rest.to_owned()),
        "APPLY" => ("PATCH", "apply-patch+yaml", rest.to_owned()),
        _ => (method, "json", rest.to_owned()),
    };
    let mut parts = rest.split(" | ");
    let path = match parts.next().unwrap() {
        whole if whole.starts_with('/') => whole.to_owned(),
        short => match short.split_once(':') {
            Some((group, rest)) => format!("/apis/{group}/v1/namespaces/default/{rest}"),
            None => format!("/api/v1/namespaces/default/{short}"),
        },
    };
    let (bodies, headers): (Vec<&str>, Vec<&str>) = parts.partition(|part| part.starts_with(['{', '[']));
    let json =
        |yaml: &&str| decode::decode(yaml.as_bytes(), Format::Yaml, Limits::REQUEST).expect(line).value.to_string();
    let kind = format!("application/{kind}");
    let mut headers: Vec<_> = headers.iter().map(|header| header.split_once(": ").unwrap()).collect();
    headers.push(("content-type", &kind));
    api.with(method, &path, &headers, bodies.first().map(json).unwrap_or_default()).await
}

#[tokio::test]
async fn edge_cases_are_answered_as_by_kubernetes() {
    let api = TestApi::start().await;
    let mut faults = Vec::new();
    for line in include_str!("edge_cases.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (request, expected) = line.split_once(" => ").expect(line);
        let (code, parts) = expected.split_at(3);
        let answer = ask(&api, request).await;
        let said = format!("{} {:?}", answer.text, answer.headers);
        let holds = |part: &str| part.strip_prefix('!').map_or(said.contains(part), |absent| !said.contains(absent));
        if answer.code.to_string() != code || !parts.trim().split(" & ").all(holds) {
            faults.push(format!("{line}\n    {} {said}", answer.code));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[tokio::test]
async fn a_body_that_never_comes_ends_with_the_timeout_of_its_request() {
    let api = TestApi::start().await;
    let request = Request::post("/api/v1/namespaces?timeout=20ms").body(body::stream(futures::stream::pending()));
    assert_eq!(api.raw(request.unwrap(), Some(Identity::admin())).await.status(), 504);
}

#[tokio::test]
async fn a_body_without_a_length_that_is_too_large_is_read_to_its_end_so_that_the_client_gets_the_answer() {
    let api = TestApi::start().await;
    let (sender, mut chunks) = tokio::sync::mpsc::channel(1);
    let sent = body::stream(futures::stream::poll_fn(move |context| chunks.poll_recv(context)));
    let send = async {
        for _ in 0..8 {
            sender.send(Ok(Bytes::from(vec![b' '; 1 << 20]))).await.expect("the server still reads");
        }
    };
    let request = Request::post("/api/v1/namespaces").body(sent).unwrap();
    let (answer, ()) = tokio::join!(api.raw(request, Some(Identity::admin())), send);
    assert_eq!(answer.status(), 413);
}

#[tokio::test(start_paused = true)]
async fn a_body_that_trickles_ends_with_the_timeout_of_bodies() {
    let drops = futures::stream::unfold((), |()| async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Some((Ok(Bytes::from_static(b" ")), ()))
    });
    assert_eq!(body::read(body::stream(drops)).await.unwrap_err().code, 408);
}

#[tokio::test]
async fn bytes_that_are_no_text_and_numbers_beyond_range_are_refused_or_replaced() {
    let api = TestApi::start().await;
    let rows: [(&str, &[u8], u16, &str); 9] = [
        ("yaml", b"metadata:\n  name: a\ndata:\n  b: c\n", 201, r#""data":{"b":"c"}"#),
        ("yaml", b"metadata: {name: a}\ndata: {b: \"c\0\"}\n", 400, "BadRequest"),
        ("json", b"{\"metadata\":{\"name\":\"a\0\"}}", 400, "BadRequest"),
        ("json", br#"{"metadata":{"name":"a\u0000"}}"#, 422, "metadata.name"),
        ("json", br#"{"metadata":{"name":"../a"}}"#, 422, "metadata.name"),
        ("json", br#"{"metadata":{"name":"a"},"data":{"../b":"c"}}"#, 422, "data[../b]"),
        ("json", b"{\"metadata\":{\"name\":\"a\"},\"data\":{\"b\":\"\xff\"}}", 201, "\u{fffd}"),
        ("json", br#"{"metadata":{"name":"a","generation":9223372036854775808}}"#, 400, "int64"),
        ("json", br#"{"metadata":{"name":"a","generation":1e999}}"#, 400, "BadRequest"),
    ];
    for (format, sent, code, says) in rows {
        let kind = format!("application/{format}");
        let path = "/api/v1/namespaces/default/configmaps?dryRun=All";
        let answer = api.with("POST", path, &[("content-type", &kind)], sent).await;
        assert!(answer.code == code && answer.text.contains(says), "{}: {}", sent.escape_ascii(), answer.text);
    }
}

#[tokio::test]
async fn lists_and_texts_over_their_bounds_are_refused() {
    let api = TestApi::start().await;
    let addresses: Vec<String> = (0..101).map(|nth| format!("10.0.0.{nth}")).collect();
    let slice = format!("addressType: IPv4, endpoints: [{{addresses: {addresses:?}}}]");
    let event = format!(
        "eventTime: \"2026-12-01T00:00:00.000000Z\", regarding: {{namespace: default}}, type: Normal, reason: A, action: B, \
         reportingController: c, reportingInstance: d, note: {}",
        "x".repeat(1025)
    );
    for (path, fields, says) in [
        ("discovery.k8s.io:endpointslices", slice, "at most 100 items"),
        ("events.k8s.io:events", event, "at most 1024"),
    ] {
        let answer = ask(&api, &format!("POST {path} | {{metadata: {{name: x}}, {fields}}}")).await;
        assert!(answer.code == 422 && answer.text.contains(says), "{}", answer.text);
    }
}

/// Gets an object as JSON, pretty JSON and YAML, and optionally as protobuf.
async fn get_in_every_encoding(api: &TestApi, path: &str, has_protobuf: bool) -> Vec<Value> {
    let texts = [("json", "", Format::Json), ("json", "?pretty=true", Format::Json), ("yaml", "", Format::Yaml)];
    let protobuf = has_protobuf.then_some(("vnd.kubernetes.protobuf", "", Format::Protobuf));
    let mut objects = Vec::new();
    for (media, query, format) in texts.into_iter().chain(protobuf) {
        let request = Request::get(format!("{path}{query}")).header(ACCEPT, format!("application/{media}"));
        let response = api.raw(request.body(body::empty()).unwrap(), Some(Identity::admin())).await;
        assert_eq!(response.status(), 200, "{media}{query}");
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        objects.push(decode::decode(&bytes, format, Limits::REQUEST).unwrap().value);
    }
    objects
}

#[tokio::test]
async fn the_raw_value_key_stays_text_in_every_encoding() {
    let api = TestApi::start().await;
    let pods = "/api/v1/namespaces/default/pods";
    for (name, text) in [("a", r#"{"privileged":"true"}"#), ("b", "not JSON")] {
        let csi = json!({ "driver": "example.com", "volumeAttributes": { "$serde_json::private::RawValue": text } });
        let spec = json!({ "containers": [{ "name": "c", "image": "i" }], "volumes": [{ "name": "v", "csi": csi }] });
        api.ok("POST", pods, json!({ "metadata": { "name": name }, "spec": spec })).await;
        for pod in get_in_every_encoding(&api, &format!("{pods}/{name}"), true).await {
            assert_eq!(pod["spec"]["volumes"][0]["csi"], csi);
        }
    }
}

/// Defines a custom resource with the given schema of its `spec`, and returns the path of its collection.
async fn define_cars(api: &TestApi, spec: Value) -> &'static str {
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let schema = json!({ "openAPIV3Schema": { "type": "object", "properties": { "spec": spec } } });
    let versions = json!([{ "name": "v1", "served": true, "storage": true, "schema": schema }]);
    let names = json!({ "plural": "cars", "kind": "Car" });
    let spec = json!({ "group": "a.b", "scope": "Cluster", "names": names, "versions": versions });
    let mut created = api.ok("POST", definitions, json!({ "metadata": { "name": "cars.a.b" }, "spec": spec })).await;
    created["status"]["conditions"] = json!([{ "type": "Established", "status": "True" }]);
    api.ok("PUT", &format!("{definitions}/cars.a.b/status"), created).await;
    "/apis/a.b/v1/cars"
}

fn car(spec: &Value) -> Value {
    json!({ "apiVersion": "a.b/v1", "kind": "Car", "metadata": { "name": "a" }, "spec": spec })
}

#[tokio::test]
async fn numbers_of_custom_resources_keep_their_value() {
    let api = TestApi::start().await;
    let cars = define_cars(&api, json!({ "type": "array", "items": { "type": "number" } })).await;
    api.ok("POST", cars, car(&json!([9.200_864_349_327_219, 1e17]))).await;
    for car in get_in_every_encoding(&api, &format!("{cars}/a"), false).await {
        assert_eq!(car["spec"], json!([9.200_864_349_327_219, 100_000_000_000_000_000_i64]));
    }
}

#[tokio::test]
async fn defaults_that_exceed_the_request_limit_are_refused() {
    let api = TestApi::start().await;
    let item = json!({ "type": "object", "properties": { "a": { "type": "string", "default": "x".repeat(10_000) } } });
    let cars = define_cars(&api, json!({ "type": "array", "items": item })).await;
    let response = api.send("POST", cars, car(&Value::Array(vec![json!({}); 400]))).await;
    assert!(response.code == 413 && response.text.contains("defaults of its schema"), "{}", response.text);
}

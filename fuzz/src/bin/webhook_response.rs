//! Any bytes as the response of an admission webhook, or as its patch: the result is an error or a bounded object.
#![no_main]

const SEEDS: [&str; 3] = [
    r#"{"apiVersion":"admission.k8s.io/v1","kind":"AdmissionReview","response":{"uid":"u","allowed":true,
"patchType":"JSONPatch","patch":"W3sib3AiOiJyZW1vdmUiLCJwYXRoIjoiL3NwZWMifV0=","warnings":["a"],"auditAnnotations":{"a":"b"}}}"#,
    r#"{"response":{"allowed":false,"status":{"code":422,"reason":"Invalid","message":"a",
"details":{"name":"a","retryAfterSeconds":1,"causes":[{"reason":"a","message":"b","field":"c"}]}}}}"#,
    r#"[{"op":"copy","from":"/spec","path":"/spec/items/-"},{"op":"replace","path":"/metadata/uid","value":"a"},
{"op":"move","from":"/spec/items/-1","path":"/a"},{"op":"test","path":"/spec/items/1/b"}]"#,
];

shoal_fuzz::target!(seeds: SEEDS, |bytes| shoal_policy::review::fuzz(bytes));

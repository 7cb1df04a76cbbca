//! Any history of server-side applies by two managers: force wins, and nobody conflicts with itself.
#![no_main]

const HISTORY: &str = r#"{"metadata":{"labels":{"a":"b"},"finalizers":["a/b"]}}
{"metadata":{"labels":{"a":"c"},"ownerReferences":[{"uid":"1","name":"a"}]}}
{"spec":{"containers":[{"name":"a","args":["b"],"ports":[{"containerPort":1}]}]}}
{"spec":{"containers":[{"name":"b"},{"name":"a","args":null}]}}"#;

fn seeds() -> Vec<Vec<u8>> {
    (0..=u8::MAX).zip(shoal_kube::fuzz::rows()).map(|(kind, _)| [&[kind], HISTORY.as_bytes()].concat()).collect()
}

shoal_fuzz::target!(seeds: seeds(), |bytes| shoal_kube::fuzz::applies(bytes));

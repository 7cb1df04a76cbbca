//! The incremental translation, compared with the full one.

use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::annotations::{configure, ingress, serving, with_tls};
use super::*;
use crate::net::ingress::ownership::{SHARED_HOSTS, SHARED_NGINX_HOSTS};
use crate::net::proxy_settings::IngressSettings;

const CREATED: [&str; 2] = ["2026-03-01T00:00:00Z", "2026-03-02T00:00:00Z"];
const HOSTS: [&str; 8] = ["a.test", "a.test", "www.a.test", "b.test", "c.b.test", "*.test", "*.b.test", ""];
const ANNOTATIONS: [&str; 11] = [
    "",
    "from-to-www-redirect=true",
    "server-alias=b.test,www.a.test",
    "server-alias=c.b.test",
    "server-alias=*.b.test",
    "canary=true & canary-weight=50",
    "backend-protocol=AUTO_HTTP",
    "ssl-passthrough=true",
    "auth-tls-secret=shop/ca",
    "shoal.dev/share-host=*",
    "shoal.dev/dashboard=true",
];

fn pick<T: Copy>(rng: &mut ChaCha8Rng, choices: &[T]) -> T {
    *choices.choose(rng).unwrap()
}

fn random_ingress(rng: &mut ChaCha8Rng) -> Value {
    let class = pick(rng, &[CLASS, NGINX_CLASS, NGINX_CLASS, "other"]);
    let paths = pick(rng, &["/>a", "/b>b", "/>kubernetes", "/.well-known/acme-challenge/x>a"]);
    let mut body = ingress(class, pick(rng, &HOSTS), paths, pick(rng, &ANNOTATIONS));
    if let Some(secret) = pick(rng, &[None, Some(""), Some("one"), Some("two")]) {
        body = with_tls(body, secret);
        if pick(rng, &[false, true]) {
            body["spec"]["tls"][0]["hosts"] = json!([pick(rng, &HOSTS)]);
        }
    }
    body
}

fn change_randomly(snapshot: &mut Snapshot, rng: &mut ChaCha8Rng) {
    let namespace = pick(rng, &["shop", "shop", "default"]);
    let name = pick(rng, &["a", "b", "c"]);
    let created = pick(rng, &CREATED);
    match rng.random_range(0..20_u8) {
        0 => {
            let settings = IngressSettings {
                is_enabled: pick(rng, &[true, true, true, true, false]),
                serves_nginx_class: pick(rng, &[true, true, false]),
                ..IngressSettings::default()
            };
            configure(snapshot, settings, pick(rng, &[None, Some("admin@a.test")]));
        }
        1 => {
            let lists = json!({ SHARED_HOSTS: pick(rng, &["", "a.test=*"]), SHARED_NGINX_HOSTS: "" });
            let class = json!({ "spec": { "controller": CONTROLLER }, "annotations": lists });
            put(snapshot, id::INGRESS_CLASSES, "", CLASS, created, class);
        }
        2..=3 => {
            let ports = json!([{ "name": pick(rng, &["web", "http"]), "port": 80 }]);
            put(snapshot, id::SERVICES, namespace, name, created, json!({ "spec": { "ports": ports } }));
        }
        4..=5 => {
            let target = pick(rng, &["c.shop.svc", "kubernetes.default.svc"]);
            let spec = json!({ "type": "ExternalName", "externalName": target });
            put(snapshot, id::SERVICES, namespace, name, created, json!({ "spec": spec }));
        }
        6 => drop(snapshot.remove(&ObjectKey::new(id::SERVICES, namespace, name))),
        7..=9 => drop(snapshot.remove(&ObjectKey::new(id::INGRESSES, namespace, name))),
        _ => put(snapshot, id::INGRESSES, namespace, name, created, random_ingress(rng)),
    }
}

#[test]
fn incremental_translation_equals_the_full_one() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut snapshot = serving(&[]);
    snapshot.keep::<Services>();
    let mut translator = IngressTranslator::default();
    for step in 0..5000 {
        for _ in 0..pick(&mut rng, &[1, 1, 1, 3]) {
            change_randomly(&mut snapshot, &mut rng);
        }
        let services = snapshot.projection::<Services>();
        assert_eq!(translator.translate(&snapshot, &services), translate(&snapshot, &services).as_ref(), "step {step}");
    }
}

#[test]
fn incremental_translation_reuses_the_rules_of_unaffected_hosts() {
    let mut snapshot = serving(&[ingress(CLASS, "a.test", "/>shop", "")]);
    let mut translator = IngressTranslator::default();
    let mut rules = |snapshot: &Snapshot| {
        let table = translator.translate(snapshot, &snapshot.projection::<Services>()).unwrap();
        Arc::clone(&table.routers[ROUTER].hosts.0["a.test"])
    };
    let before = rules(&snapshot);
    put(&mut snapshot, id::INGRESSES, "shop", "added", CREATED[0], ingress(CLASS, "b.test", "/>added", ""));
    put(&mut snapshot, id::SERVICES, "shop", "added", CREATED[0], json!({ "spec": { "ports": [{ "port": 80 }] } }));
    assert!(Arc::ptr_eq(&before, &rules(&snapshot)));
}

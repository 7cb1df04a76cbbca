//! Compose files and the objects and findings that they give.

use std::path::Path;

use super::*;
use crate::load::load_text;

const POD: &str = "/spec/template/spec";
const CONTAINER: &str = "/spec/template/spec/containers/0";

fn file(text: &str) -> LocalFile {
    LocalFile { bytes: text.into(), executable: false }
}

fn facts() -> ProjectFacts {
    let files = [
        ("/shop/conf", LocalContent::File(file("one"))),
        ("/shop/site", LocalContent::Directory([("a/index.html".to_owned(), file("\0"))].into())),
        ("/shop/big", LocalContent::TooLarge),
    ];
    let files = files.map(|(path, content)| (path.to_owned(), content)).into();
    ProjectFacts { namespace: "team".into(), files, ..ProjectFacts::default() }
}

/// The keys of the services `a`, `b` and so on, which are on the lines 2, 3 and so on.
fn convert_with(services: &[&str], facts: &ProjectFacts) -> Translation {
    let lines: String =
        services.iter().zip('a'..='z').map(|(keys, name)| format!("  {name}: {{image: i, {keys}}}\n")).collect();
    let rest = "volumes: {one: {}, two: {}}\nnetworks: {back: {internal: true}}\nsecrets: {key: {file: ./conf}}\n";
    translate(&load_text(&format!("services:\n{lines}{rest}"), Path::new("/shop")).unwrap(), facts)
}

fn convert(services: &[&str]) -> Translation {
    convert_with(services, &facts())
}

/// A field of the object `KIND/NAME`; null if either is absent.
fn field(result: &Translation, object: &str, pointer: &str) -> Value {
    assert_eq!(result.errors, []);
    let (kind, name) = object.split_once('/').unwrap();
    let found = result.objects.iter().find(|one| one["kind"] == kind && one["metadata"]["name"] == name);
    found.and_then(|found| found.pointer(pointer)).cloned().unwrap_or_default()
}

fn claims(result: &Translation, service: &str) -> Vec<String> {
    let volumes = field(result, &format!("Deployment/{service}"), &format!("{POD}/volumes"));
    let names = volumes.as_array().unwrap().iter().filter_map(|one| one["persistentVolumeClaim"]["claimName"].as_str());
    let mut names: Vec<_> = names.map(str::to_owned).collect();
    names.sort();
    names
}

#[test]
fn service_keys_become_fields_without_warnings() {
    let annotations = "/spec/template/metadata/annotations";
    for (keys, base, pointer, expected) in [
        (
            "entrypoint: [sh], command: ['$$(date)', '$$A', x, x]",
            CONTAINER,
            "/args",
            json!(["$$(date)", "$A", "x", "x"]),
        ),
        ("entrypoint: [], command: [run]", CONTAINER, "/command", json!(["run"])),
        ("environment: {A: '', B: null}, x-note: 1", CONTAINER, "/env", json!([{ "name": "A", "value": "" }])),
        ("healthcheck: {test: ok, interval: 1m500ms}", CONTAINER, "/readinessProbe/periodSeconds", json!(61)),
        ("healthcheck: {test: ok, disable: true}", CONTAINER, "/readinessProbe", Value::Null),
        ("mem_limit: 1g, cpus: 0.1", CONTAINER, "/resources/limits", json!({ "cpu": "100m", "memory": "1Gi" })),
        ("mem_limit: 1g", CONTAINER, "/resources/requests/memory", json!("0")),
        ("user: '7:8'", CONTAINER, "/securityContext/runAsGroup", json!(8)),
        ("user: 'web:8'", annotations, "/user.shoal.dev~1a", json!("web")),
        ("user: '7:staff'", annotations, "/user.shoal.dev~1a", json!("7:staff")),
        ("secrets: [key]", CONTAINER, "/volumeMounts/0/mountPath", json!("/run/secrets/key")),
        ("secrets: [{source: key, mode: '0400'}]", POD, "/volumes/0/secret/items/0/mode", json!(0o400)),
        ("volumes: ['one:/x']", annotations, "/shoal.dev~1copy-from-image", json!(object_name("shop_one"))),
        ("volumes: ['one:/x:nocopy']", annotations, "", Value::Null),
        ("volumes: [/x]", "/spec", "/strategy/type", json!("Recreate")),
        ("volumes: ['./site:/x:ro', /x/y]", POD, "/volumes/1/configMap/items/1/path", json!("content/y/.keep")),
        ("volumes: ['./site:/x:ro', './conf:/x/y:ro']", POD, "/volumes/1/configMap/items/1/path", json!("content/y")),
        ("tmpfs: ['/t:size=2m']", POD, "/volumes/0/emptyDir/sizeLimit", json!("2Mi")),
        ("network_mode: host", POD, "/hostNetwork", json!(true)),
        ("deploy: {replicas: 0}", "/spec", "/replicas", json!(0)),
        ("ports: [{target: 1, published: '1', mode: host}, '3:2']", CONTAINER, "/ports/1/containerPort", json!(2)),
        ("restart: always", "/spec", "/minReadySeconds", json!(5)),
        ("healthcheck: {test: ok}", "/spec", "/minReadySeconds", Value::Null),
        ("deploy: {update_config: {monitor: 30s}}", "/spec", "/minReadySeconds", json!(30)),
        ("build: .", CONTAINER, "/image", json!("shoal.local/team/shop-a:latest")),
    ] {
        let result = convert(&[keys]);
        assert_eq!(field(&result, "Deployment/a", &format!("{base}{pointer}")), expected, "{keys}");
        assert_eq!(result.warnings, [], "{keys}");
    }
}

#[test]
fn unapplied_keys_are_named_with_file_and_line() {
    for (keys, path, is_error) in [
        ("restart: 'no'", "restart", false),
        ("volumes: [/x], deploy: {update_config: {order: start-first}}", "deploy.update_config.order", false),
        ("ulimits: {nproc: 5}", "ulimits", false),
        ("deploy: {resources: {limits: {memory: 1g, pids: 5}}}", "deploy.resources.limits.pids", false),
        ("networks: {back: {ipv4_address: 10.0.0.1}}", "networks.back.ipv4_address", false),
        ("security_opt: [no-new-privileges, 'label:disable']", "security_opt.1", false),
        ("volumes: ['./site:/x']", "volumes.0", false),
        ("volumes: ['./big:/x']", "volumes.0", true),
        ("volumes: ['/var/run/docker.sock:/s']", "volumes.0", true),
        ("volumes: ['one:/x'], deploy: {mode: global}", "volumes.0", true),
        ("network_mode: 'container:vpn'", "network_mode", true),
        ("ports: ['80:1', '80:2']", "ports.1", true),
        ("labels: {shoal.dev/host: a.example}", "labels.shoal.dev/host", true),
    ] {
        let result = convert(&[keys]);
        let found = if is_error { &result.errors } else { &result.warnings };
        assert_eq!((found.len(), result.objects.is_empty()), (1, is_error), "{keys}: {found:?}");
        assert!(found[0].to_string().contains(&format!("compose.yaml:2: services.a.{path}: ")), "{found:?}");
    }
}

#[test]
fn loopback_ports_are_never_opened_wider() {
    for port in ["127.0.0.1:81:80", "127.0.0.2::80", "[::1]:81:80"] {
        let result = convert(&[&format!("ports: ['{port}']")]);
        let address = field(&result, "Deployment/a", &format!("{CONTAINER}/ports/0/hostIP"));
        assert!(port.contains(address.as_str().unwrap()));
        assert!(result.objects.iter().all(|object| object["spec"]["type"].is_null()));
        assert_eq!(field(&result, "NetworkPolicy/a", "/spec/ingress/1"), Value::Null);
    }
}

#[test]
fn network_policies_admit_peers_published_ports_and_the_proxy() {
    let result =
        convert(&["ports: ['81:80'], labels: {shoal.dev/host: a.example}", "networks: [back]", "network_mode: none"]);
    assert_eq!(field(&result, "Service/a-published", "/spec/ports/0/port"), 81);
    assert_eq!(field(&result, "Ingress/a", "/spec/tls/0/hosts"), json!(["a.example"]));
    let rules = field(&result, "NetworkPolicy/a", "/spec/ingress");
    assert_eq!(rules[1], json!({ "ports": [{ "protocol": "TCP", "port": 80 }] }));
    assert_eq!(rules[2]["from"][0]["podSelector"]["matchLabels"]["app.kubernetes.io/name"], "shoal-ingress");
    let internal = field(&result, "NetworkPolicy/b", "/spec");
    assert_ne!(internal["ingress"][0], rules[0]);
    assert_eq!(internal["egress"][0]["to"][0], internal["ingress"][0]["from"][0]);
    assert_eq!(field(&result, "NetworkPolicy/c", "/spec/policyTypes"), json!(["Ingress", "Egress"]));
}

#[test]
fn redirect_labels_become_annotations_of_the_ingress() {
    let site = |labels: &str| convert(&[&format!("expose: [80], labels: {{shoal.dev/host: a.example, {labels}}}")]);
    assert_eq!(field(&site(""), "Ingress/a", "/metadata/annotations"), Value::Null);
    for name in ["nginx.ingress.kubernetes.io/ssl-redirect", "shoal.dev/allow-http-writes"] {
        let annotations = field(&site(&format!("{name}: false")), "Ingress/a", "/metadata/annotations");
        assert_eq!(annotations, json!({ name: "false" }));
        assert_eq!(site(&format!("{name}: never")).errors.len(), 1);
    }
}

#[test]
fn services_have_aliases_and_a_cluster_ip_if_they_expose_ports() {
    let result =
        convert(&["container_name: My_DB, networks: {default: {aliases: [x.y]}}", "links: ['a:sql'], expose: [80]"]);
    assert_eq!(field(&result, "Service/a", "/metadata/annotations/shoal.dev~1dns-aliases"), "my_db,sql,x.y");
    assert_eq!(field(&result, "Service/a", "/spec/clusterIP"), "None");
    assert_eq!(field(&result, "Service/b", "/spec/clusterIP"), Value::Null);
    assert_eq!(field(&result, "Service/b", "/spec/ports/0/port"), 80);
}

#[test]
fn object_names_are_stable_dns_labels() {
    assert_eq!(["a-b", "A", ""].map(object_name), ["a-b", "a-c40bf6cc", "x-811c9dc5"]);
    for name in ["a_b", "1st", "é", &"long-".repeat(20)] {
        assert!(names::is_dns_label(&object_name(name)), "{name}");
    }
}

#[test]
fn dependencies_order_workloads_and_make_jobs() {
    let result = convert(&[
        "depends_on: {b: {condition: service_completed_successfully}, c: {condition: service_started}}",
        "depends_on: {c: {condition: service_healthy}}, restart: 'on-failure:2'",
        "healthcheck: {test: ok}",
    ]);
    let after = "/metadata/annotations/shoal.dev~1after";
    assert_eq!(field(&result, "Deployment/a", after), "job/b,deployment/c:started");
    assert_eq!(field(&result, "Job/b", after), "deployment/c");
    assert_eq!(field(&result, "Job/b", "/spec/backoffLimit"), 2);
    let last: Vec<_> = result.objects.iter().rev().take(3).map(|object| &object["metadata"]["name"]).collect();
    assert_eq!(last, ["a", "b", "c"]);
}

#[test]
fn changed_file_replaces_only_the_pods_that_mount_it() {
    let services = ["volumes: ['./conf:/c:ro']", "secrets: [key]", "volumes: ['./site:/s:ro']"];
    let mut changed = facts();
    changed.files.insert("/shop/conf".into(), LocalContent::File(file("two")));
    let is_same = |name| field(&convert(&services), name, "") == field(&convert_with(&services, &changed), name, "");
    assert_eq!(["Deployment/a", "Deployment/b", "Deployment/c"].map(is_same), [false, false, true]);
}

#[test]
fn shared_volumes_and_host_paths_tie_services_to_one_node() {
    let result = convert(&[
        "volumes: ['one:/x']",
        "volumes: ['two:/y']",
        "volumes_from: [a, b]",
        "volumes: ['/srv/data:/x']",
        "volumes: ['/etc/localtime:/etc/localtime:ro']",
    ]);
    assert_eq!(claims(&result, "a"), ["shop_one", "shop_two"].map(object_name));
    assert_eq!(claims(&result, "b"), claims(&result, "a"));
    let anchor = format!("PersistentVolumeClaim/{}", claims(&result, "d")[0]);
    assert_eq!(field(&result, &anchor, "/metadata/annotations/local.shoal.dev~1pinned"), "true");
    assert!(claims(&result, "e").is_empty());
}

#[test]
fn data_directory_keeps_its_claim_when_local_files_appear() {
    let services = ["volumes: ['./data:/x']", "volumes: ['./data/logs:/x:ro']"];
    let first = convert(&services);
    assert_eq!(claims(&first, "b"), [object_name("shop/data")]);
    assert_eq!(field(&first, "Deployment/b", &format!("{CONTAINER}/volumeMounts/0/subPath")), "logs");
    let mut later = facts();
    later.claims.extend(claims(&first, "a"));
    later.files.insert("/shop/data".into(), LocalContent::TooLarge);
    assert_eq!(convert_with(&services, &later).objects, first.objects);
}

#[test]
fn nested_data_directory_keeps_its_claim_when_local_files_appear() {
    let services = ["volumes: ['./site:/x']", "volumes: ['./site/a:/x']"];
    let mut later = facts();
    let first = convert_with(&services, &ProjectFacts { files: BTreeMap::new(), ..facts() });
    later.claims.extend(claims(&first, "a"));
    later.files.insert("/shop/site/a".into(), LocalContent::Directory([("index.html".to_owned(), file("x"))].into()));
    assert_eq!(convert_with(&services, &later).objects, first.objects);
}

#[test]
fn only_claims_of_directories_are_marked_as_binds() {
    let result = convert(&["volumes: ['./data:/x', 'one:/y', /z]"]);
    let marked = result.objects.iter().filter(|object| object["metadata"]["annotations"][BIND_ANNOTATION] == "true");
    let names: Vec<_> = marked.map(|object| &object["metadata"]["name"]).collect();
    assert_eq!(json!(names), json!([object_name("shop/data")]));
}

#[test]
fn writer_of_an_nfs_volume_stops_before_its_replacement_starts() {
    let volumes = "volumes: {v: {driver_opts: {type: nfs, o: addr=nas.example, device: ':/v'}}}";
    for (mode, expected) in [("rw", "Recreate"), ("ro", "RollingUpdate")] {
        let text = format!("services:\n  a: {{image: i, volumes: ['v:/x:{mode}']}}\n{volumes}\n");
        let result = translate(&load_text(&text, Path::new("/shop")).unwrap(), &facts());
        assert_eq!(field(&result, "Deployment/a", "/spec/strategy/type"), expected);
    }
}

#[test]
fn upstreams_of_nginx_get_a_cluster_ip() {
    for (configuration, expected) in [
        ("location / { proxy_pass http://b:8000/x; }", json!([8000, 9100])),
        ("upstream x {\n server b weight=2;\n}", json!([80, 9100])),
        ("fastcgi_pass php:9000;", json!([9000, 9100])),
        ("# proxy_pass http://b;\nproxy_pass http://b.example;", json!([])),
    ] {
        let mut facts = facts();
        facts.files.insert("/shop/conf".into(), LocalContent::File(file(configuration)));
        let proxy = "volumes: ['./conf:/c:ro'], environment: {METRICS: 'http://b:9100/'}";
        let spec = field(&convert_with(&[proxy, "container_name: php"], &facts), "Service/b", "/spec");
        let ports: Vec<_> = spec["ports"].as_array().into_iter().flatten().map(|port| &port["port"]).collect();
        assert_eq!(json!(ports), expected, "{configuration}");
        assert_eq!(spec["clusterIP"] == "None", ports.is_empty(), "{configuration}");
    }
}

#[test]
fn stale_addresses_and_databases_without_a_volume_get_a_warning() {
    let text = "services:\n  a: {image: nginx, depends_on: [b]}\n  b: {image: 'library/postgres:17'}\n";
    let warnings = translate(&load_text(text, Path::new("/shop")).unwrap(), &facts()).warnings;
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].message.contains("expose") && warnings[1].message.contains("loses its data"), "{warnings:?}");
}

#[test]
fn mounted_private_key_is_shipped_in_a_secret() {
    let mut facts = facts();
    facts.files.insert("/shop/conf".into(), LocalContent::File(file("-----END PRIVATE KEY-----")));
    let result = convert_with(&["volumes: ['./conf:/c:ro']"], &facts);
    assert!(field(&result, "Deployment/a", &format!("{POD}/volumes/0/secret")).is_object());
}

//! Tests of the selection of plugins, and of the protocol with scripts as plugins.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use super::host::CniHost;
use super::record::{CniAttachment, CniRecord};
use super::select::NETWORKS;
use super::{ChainedNetwork, CniSettings, config, exec, result, select};
use crate::network::{HostPort, Protocol, SandboxNetworkRequest};

const TIMEOUT: Duration = Duration::from_secs(30);

fn list(name: &str, types: &[&str]) -> Value {
    let plugins: Vec<Value> = types.iter().map(|plugin| json!({ "type": plugin })).collect();
    json!({ "cniVersion": "1.0.0", "name": name, "plugins": plugins })
}

fn with(mut file: Value, key: &str, value: Value) -> Value {
    file[key] = value;
    file
}

fn additional(name: &str, namespace: &str) -> Value {
    with(list(name, &["macvlan"]), config::NAMESPACES_KEY, json!([namespace]))
}

fn plan(files: &[Value], annotations: &[(&str, &str)]) -> Result<Vec<CniAttachment>, String> {
    let directory = tempfile::tempdir().unwrap();
    for (position, file) in files.iter().enumerate() {
        fs::write(directory.path().join(format!("{position:02}.conflist")), file.to_string()).unwrap();
    }
    let annotations: BTreeMap<String, String> =
        annotations.iter().map(|&(key, value)| (key.into(), value.into())).collect();
    let pod = SandboxNetworkRequest {
        uid: "uid",
        namespace: "home",
        name: "web",
        annotations: &annotations,
        host_ports: vec![HostPort { host: "0.0.0.0:81".parse().unwrap(), container_port: 80, protocol: Protocol::Udp }],
        host_network: false,
        runtime_creates_namespace: false,
    };
    select::attachments(&config::read_directory(directory.path()).unwrap().0, &pod)
}

/// Installs a plugin that logs its calls and saves its input.
fn install(directory: &Path, name: &str, body: &str) {
    let head = r#"echo "$CNI_COMMAND ${0##*/} $CNI_IFNAME [$CNI_NETNS]" >>"${0%/*}/calls"; cat >"$0.$CNI_COMMAND""#;
    fs::write(directory.join(name), format!("#!/bin/sh\n{head}\n{body}\n")).unwrap();
    fs::set_permissions(directory.join(name), fs::Permissions::from_mode(0o755)).unwrap();
}

fn record(directory: &Path, files: &[Value], networks: &str) -> CniRecord {
    CniRecord {
        id: "unit-test".into(),
        pod_uid: "uid".into(),
        plugin_dir: directory.into(),
        attachments: plan(files, &[(NETWORKS, networks)]).unwrap(),
        ..CniRecord::default()
    }
}

#[test]
fn cni_selection_uses_only_chained_files_and_permitted_networks() {
    let files = [
        list("cbr0", &["flannel", "portmap"]),
        list("calico", &["calico", "bandwidth"]),
        list("shoal", &["shoal-cni"]),
        additional("lan", "*"),
        list("own", &["shoal", "custom"]),
        json!({ "cniVersion": "0.4.0", "name": "single", "type": "tuning" }),
        additional("iot", "home"),
        additional("storage", "other"),
    ];
    for (networks, expected) in
        [("", ""), ("iot@iot0, lan", "iot@iot0 lan@net2 "), (r#"[{"name":"lan"}]"#, "lan@net1 ")]
    {
        let planned = plan(&files, &[(NETWORKS, networks)]).unwrap();
        let found: String = planned.iter().map(|one| format!("{}@{} ", one.network, one.interface)).collect();
        assert_eq!(found, format!("own@eth0 single@eth0 {expected}"));
    }
    for (networks, expected) in [
        ("cbr0", "has no CNI network"),
        ("storage", "does not list namespace home"),
        ("lan@eth0", "already in use"),
        ("lan,iot@net1", "already in use"),
        ("lan@a/b", "is invalid"),
        ("a,a,a,a,a,a,a,a,a", "more than 8"),
        (r#"[{"name":"lan","ips":["192.0.2.5/24"]}]"#, "capability \"ips\""),
        (r#"[{"name":"lan","cni-args":{}}]"#, "unknown field"),
    ] {
        let error = plan(&files, &[(NETWORKS, networks)]).unwrap_err();
        assert!(error.contains(expected), "{networks}: {error}");
    }
}

#[test]
fn cni_invalid_chain_is_rejected() {
    for (file, expected) in [
        (list("../a", &["tuning"]), "not a network name"),
        (list("a", &["shoal", "../sh"]), "not a plugin type"),
        (list("a", &["tuning"; 17]), "1 to 16 plugins"),
        (with(list("a", &["tuning"]), "cniVersion", json!("0.2.0")), "cniVersion must be"),
        (with(list("a", &["tuning"]), "cniVersion", json!(1)), "cniVersion: invalid type"),
    ] {
        let error = plan(&[file], &[]).unwrap_err();
        assert!(error.contains(expected) && error.contains("00.conflist"), "{error}");
    }
}

#[test]
fn cni_directory_is_read_as_version_1_1_specifies() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let file = with(list("a", &["shoal"]), "cniVersions", json!(["1.1.0", "0.4.0", "9.0.0"]));
    fs::write(root.join("a.conflist"), file.to_string()).unwrap();
    fs::write(root.join("broken.conf"), "{").unwrap();
    fs::write(root.join("calico-kubeconfig"), "kind: Config").unwrap();
    fs::create_dir(root.join("a")).unwrap();
    fs::write(root.join("a/extra.conf"), r#"{"type":"extra"}"#).unwrap();
    let (files, warnings) = config::read_directory(root).unwrap();
    assert!(warnings.len() == 1 && warnings[0].contains("broken.conf"), "{warnings:?}");
    let parsed = files[0].plugin_list().unwrap();
    assert_eq!(parsed.cni_version, "1.1.0");
    assert_eq!(json!(parsed.plugins), json!([{ "type": "extra" }]));
}

#[test]
fn cni_file_may_have_a_byte_order_mark_and_null_fields() {
    let directory = tempfile::tempdir().unwrap();
    let file = with(list("a", &["tuning"]), "cniVersions", Value::Null);
    let content = format!("\u{feff}{file}\r\n");
    let utf16: Vec<u8> = content.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(directory.path().join("a.conflist"), content).unwrap();
    fs::write(directory.path().join("b.conflist"), utf16).unwrap();
    let (files, warnings) = config::read_directory(directory.path()).unwrap();
    assert_eq!(files[0].plugin_list().unwrap().cni_version, "1.0.0");
    assert!(warnings[0].ends_with("b.conflist: it is not encoded in UTF-8"), "{warnings:?}");
}

#[test]
fn cni_capabilities_become_runtime_config() {
    let plugins = json!([
        { "type": "bandwidth", "capabilities": { "bandwidth": true } },
        { "type": "portmap", "capabilities": { "portMappings": true } },
        { "type": "other", "capabilities": { "portMappings": true, "bandwidth": false } },
    ]);
    let files = [with(list("a", &[]), "plugins", plugins)];
    let port = json!({ "hostPort": 81, "containerPort": 80, "protocol": "udp", "hostIP": "" });
    let limits = json!({ "egressRate": 10_000_000, "egressBurst": 1_000_000 });
    let expected = json!([
        { "type": "bandwidth", "runtimeConfig": { "bandwidth": limits } },
        { "type": "portmap" },
        { "type": "other", "runtimeConfig": { "portMappings": [port] } },
    ]);
    let key = "kubernetes.io/egress-bandwidth";
    assert_eq!(json!(plan(&files, &[(key, "10M")]).unwrap()[0].plugins), expected);
    for rate in ["fast", "999", "2P", "-1M"] {
        assert!(plan(&files, &[(key, rate)]).unwrap_err().contains(key), "{rate}");
    }
}

#[test]
fn cni_results_are_converted_between_versions() {
    let new = json!({ "cniVersion": "1.1.0", "ips": [{ "address": "fd00::2/64" }] });
    let old = json!({ "cniVersion": "0.4.0", "ips": [{ "address": "fd00::2/64", "version": "6" }] });
    assert_eq!(result::convert(new.clone(), "0.4.0"), old);
    assert_eq!(result::convert(old, "1.1.0"), new);
}

#[tokio::test]
async fn cni_del_runs_in_reverse_from_the_stored_record() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    install(root, "a", r#"echo '{"from":"a"}'"#);
    install(root, "b", r#"echo '{"from":"b"}'; [ $CNI_COMMAND = ADD ] || [ -e "$0.fixed" ]"#);
    install(root, "macvlan", r#"echo '{"from":"macvlan"}'"#);
    let mut record = record(root, &[list("one", &["shoal", "a", "b"]), additional("lan", "*")], "lan");
    record.start_from(&json!({ "from": "shoal" }));
    record.add(Path::new("ns"), TIMEOUT).await.unwrap();
    record.save(&root.join("cni")).await.unwrap();

    let settings = CniSettings { timeout: TIMEOUT, ..CniSettings::default() };
    let failures = ChainedNetwork::release_all(&settings, root, root).await;
    assert!(failures[0].contains(r#"CNI plugin "b" of network "one" failed on DEL"#), "{failures:?}");
    fs::write(root.join("b.fixed"), "").unwrap();
    assert!(ChainedNetwork::release_all(&settings, root, root).await.is_empty());
    assert!(CniRecord::load_all(&root.join("cni")).is_empty());

    let read = |name: &str| fs::read_to_string(root.join(name)).unwrap();
    let expected = "ADD a eth0 [ns]\nADD b eth0 [ns]\nADD macvlan net1 [ns]\n\
                    DEL macvlan net1 []\nDEL b eth0 []\nDEL a eth0 []\nDEL b eth0 []\n";
    assert_eq!(read("calls"), expected);
    for (call, source) in [("a.ADD", Some("shoal")), ("b.ADD", Some("a")), ("macvlan.ADD", None), ("a.DEL", Some("b"))]
    {
        let request: Value = serde_json::from_str(&read(call)).unwrap();
        assert_eq!(request["prevResult"]["from"].as_str(), source, "{call}");
    }
}

#[tokio::test(start_paused = true)]
async fn cni_del_of_a_removed_program_is_given_up() {
    let directory = tempfile::tempdir().unwrap();
    let host = CniHost::new(directory.path(), directory.path(), TIMEOUT);
    let record = record(directory.path(), &[list("one", &["tuning"])], "");
    record.save(&host.records).await.unwrap();
    assert_eq!(CniRecord::load_all(&host.records).len(), 1);
    host.clone().retry_delete(record).await;
    assert!(CniRecord::load_all(&host.records).is_empty());
}

#[tokio::test]
async fn cni_failure_names_the_plugin() {
    for (body, expected) in [
        (r#"echo '{"code":7,"msg":"no master","details":"eth9"}'; exit 1"#, "no master; eth9"),
        (r"printf 'two\nlines' >&2; exit 2", "two lines (exit status: 2)"),
        ("echo garbage", "invalid result"),
        ("true", "invalid result"),
        (r#"echo '{"ips":[{"address":"x"}]}'"#, "invalid result: malformed"),
        (r#"echo '{"cniVersion":"0.2.0"}'"#, "invalid result: unsupported"),
        ("yes", "printed more than"),
        ("yes >&2", "printed more than"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        install(directory.path(), "bad", body);
        let mut record = record(directory.path(), &[list("one", &["shoal", "bad"])], "");
        let error = record.add(Path::new("ns"), TIMEOUT).await.unwrap_err();
        assert!(
            error.starts_with(&format!(r#"CNI plugin "bad" of network "one" failed on ADD: {expected}"#)),
            "{error}"
        );
    }
}

#[tokio::test]
async fn cni_timeout_kills_the_process_group() {
    let directory = tempfile::tempdir().unwrap();
    install(directory.path(), "hang", r#"sleep 120 & echo $! >"$0.new"; mv "$0.new" "$0.pid"; wait"#);
    let program = directory.path().join("hang");
    let pid_file = directory.path().join("hang.pid");
    let expire = async {
        wait_until(|| pid_file.exists()).await;
        tokio::time::pause();
    };
    let (outcome, ()) = futures::future::join(exec::run(&program, &[], b"{}", TIMEOUT), expire).await;
    tokio::time::resume();
    assert_eq!(outcome.unwrap_err(), "timed out after 30s");
    let command = format!("/proc/{}/cmdline", fs::read_to_string(&pid_file).unwrap().trim());
    wait_until(|| fs::read(&command).unwrap_or_default().is_empty()).await;
}

async fn wait_until(condition: impl Fn() -> bool) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "timed out");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

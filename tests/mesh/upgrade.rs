//! `shoal upgrade`: a rolling upgrade and its rollback, the return from a bad binary, and the feature level.
//!
//! The new release is the binary under test without its symbols. Bad releases are small C programs.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::SigningKey as _;
use serde_json::{Value, json};
use shoal::store::level;

use super::harness::clients::Clients;
use super::harness::process::bounded;
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

const SHOAL: &str = env!("CARGO_BIN_EXE_shoal");
const FAKE_RELEASE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/upgrade/fake_release.c");
/// The key's ID, which follows the algorithm in minisign's keys and signatures.
const KEY_ID: &[u8] = b"12345678";

#[test]
fn upgrade_and_rollback_restart_one_node_at_a_time_under_writes() {
    let segment = Segment::new();
    let files = tempfile::tempdir().expect("a directory");
    let a = Machine::found(&segment, "a", "hollow");
    let token = a.token(&[]);
    let b = Machine::joined(&segment, "b", "hollow", &a, &token);
    let c = Machine::joined(&segment, "c", "hollow", &a, &token);
    let mut worker = Machine::worker(&segment, "w", "hollow", &a);
    wait_until("three nodes vote", PATIENCE, || same(a.voters()?.len(), 3));
    let old = checksum(Path::new(SHOAL));
    let new = new_release(files.path());
    let new_checksum = checksum(&new);
    let crashing = fake_release(files.path(), "crashing", &["-DACTION=abort()"]);

    worker.kill_9();
    wait_until("the worker is missed", PATIENCE, || a.sees_ready("w", false));
    refused(&a, &[text(&crashing)], "node w is unreachable; start it");
    worker.set("SHOAL_UPGRADE_ENABLED", "false");
    worker.up(&[]);
    wait_healthy(&a);
    refused(&a, &[text(&crashing)], "node w has `upgrade.enabled = false`");
    worker.terminate_node_process();
    worker.set("SHOAL_UPGRADE_ENABLED", "true");
    worker.up(&[]);
    a.shoal(&["config", "set", "control.restart_grace", "200s"]);
    wait_healthy(&a);
    refused(&a, &[text(&crashing), "--health-timeout", "4m"], "raise `control.restart_grace` to 270s");
    dry_run_leaves_nothing(&b, &crashing, &[&a, &b, &c, &worker]);

    let clients = Clients::start(&[&a, &b, &c]);
    // The copy is large, so only the worker has to fetch it.
    for voter in [&a, &b, &c] {
        let directory = voter.data.join("upgrade").join(&new_checksum);
        fs::create_dir_all(&directory).expect("a directory");
        let copy = directory.join("shoal");
        // A link cannot cross to a separate disk.
        fs::hard_link(&new, &copy).or_else(|_| fs::copy(&new, &copy).map(drop)).expect("a link or a copy");
    }
    a.kubectl(&["cordon", "w"]);
    upgrade(&b, &[text(&new), "--sha256", &new_checksum]).expect("an upgrade");
    assert!([&a, &b, &c].iter().all(|voter| !voter.whole_log().contains("the health gate skips the test pod")));
    wait_until("the test pod is deleted", PATIENCE, || {
        same(a.try_kubectl(&["get", "pods", "-n", "kube-system", "-o=name"])?.contains("shoal-upgrade-test"), false)
    });
    assert_eq!(binaries(&a), [&*new_checksum; 4]);
    let order = restart_order(&[&a, &b, &c, &worker]);
    assert_eq!((order.len(), &*order[0]), (4, "w"), "{order:?}");
    clients.wait_progress();

    refused(&a, &[text(&crashing)], "node w: binary fake");
    assert_eq!(binaries(&a), [&*new_checksum; 4]);
    assert_eq!(restart_order(&[&a, &b, &c]).len(), 3, "no voter has tried the crashing binary");

    upgrade(&a, &["--rollback"]).expect("a rollback");
    assert_eq!(binaries(&a), [&*old; 4]);
    for machine in [&a, &b, &c, &worker] {
        let delivered = machine.data.join("upgrade").join(&new_checksum).join("shoal");
        assert!(delivered.is_symlink(), "{} has deleted the new binary", machine.name);
    }
    clients.judge();
}

fn dry_run_leaves_nothing(api: &Machine, binary: &Path, machines: &[&Machine]) {
    upgrade(api, &[text(binary), "--dry-run"]).expect("it crashes only as a node");
    assert!(status(api).expect("a status")["operation"].is_null());
    let delivered = Path::new("upgrade").join(checksum(binary)).join("shoal");
    for machine in machines {
        assert!(machine.data.join(&delivered).is_symlink(), "{} has deleted the binary", machine.name);
    }
}

#[test]
fn upgrade_returns_from_a_bad_binary_and_keeps_containers() {
    let segment = Segment::new();
    let files = tempfile::tempdir().expect("a directory");
    let mut node = Machine::found(&segment, "a", "embedded");
    node.serve("web");
    let container = "{.status.containerStatuses[0].containerID} {.status.containerStatuses[0].restartCount}";
    let describe = |node: &Machine| {
        node.kubectl(&["exec", "web", "--", "true"]);
        node.kubectl(&["get", "pod", "web", "-o", &format!("jsonpath={container}")])
    };
    let before = describe(&node);
    let crashing = fake_release(files.path(), "crashing", &["-DACTION=abort()"]);
    let hanging = fake_release(files.path(), "hanging", &["-DACTION=pause()"]);

    wait_healthy(&node);
    refused(&node, &[text(&crashing)], "crashed with SIGABRT; the node returned");
    assert!(node.whole_log().contains("the health gate requires a test pod"), "{}", node.log());
    wait_healthy(&node);
    refused(&node, &[text(&hanging), "--health-timeout", "3s"], "did not become healthy within 3s");
    wait_healthy(&node);

    // As after a power loss: the guard dies with its child, and the next start finds the trial.
    let mut client = node.command(SHOAL);
    client.args(["upgrade", text(&hanging), "--server", &format!("https://{}", node.at())]);
    let client = std::thread::spawn(move || bounded(&mut client, 3 * PATIENCE));
    wait_until("the trial starts", PATIENCE, || same(node.whole_log().matches(" on trial").count(), 3));
    node.kill_node_process();
    node.up(&[]);
    let printed = client.join().expect("the client").expect_err("a stopped upgrade");
    assert!(printed.contains("was interrupted by a restart"), "{printed}");
    wait_healthy(&node);

    // A node takes its checksum from its directory's name, so the real binary passes for the delivered one.
    let podless = fake_release(files.path(), "podless", &["-DACTION=run_without_setuid(words)"]);
    let directory = node.data.join("upgrade").join(checksum(&podless));
    fs::create_dir_all(&directory).expect("a directory");
    fs::rename(new_release(&directory), directory.join("shoal.real")).expect("a rename");
    refused(&node, &[text(&podless), "--health-timeout", "20s"], "node a has not run a test pod");
    assert_eq!(binaries(&node), [checksum(Path::new(SHOAL))]);
    assert_eq!(describe(&node), before);
}

#[test]
fn upgrade_refuses_bad_input_before_any_restart() {
    let segment = Segment::new();
    let files = tempfile::tempdir().expect("a directory");
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("a key");
    let mut node = Machine::new(&segment, "a", "hollow");
    node.set("SHOAL_UPGRADE_PUBLIC_KEYS", &public_key(&key));
    node.up(&[]);
    node.wait_usable();
    let refused = |node: &Machine, arguments: &[&str], reason: &str| {
        refused(node, &[arguments, &["--dry-run"]].concat(), reason);
        refused(node, arguments, reason);
    };
    let older = fake_release(files.path(), "older", &["-DACTION=abort()", "-DLEVEL=6"]);
    let altered = |name: &str, change: fn(&mut Vec<u8>)| {
        let mut bytes = fs::read(&older).expect("the binary");
        change(&mut bytes);
        fs::write(files.path().join(name), bytes).expect("a file");
        files.path().join(name)
    };

    refused(&node, &[FAKE_RELEASE], "not a 64-bit Linux executable");
    refused(&node, &[text(&altered("short", |bytes| bytes.truncate(bytes.len() - 1)))], "it is truncated");
    refused(&node, &[text(&older), "--sha256", &"0".repeat(64)], "its SHA-256 checksum is");
    refused(&node, &[text(&older)], "requires a signature");
    let signature = sign(&older, &key);
    let longer = altered("longer", |bytes| bytes.push(0));
    refused(&node, &[text(&longer), "--signature", text(&signature)], "its signature does not match");
    refused(&node, &[text(&older)], "it supports feature level 6, but the cluster is at");
    let foreign = altered("foreign", |bytes| bytes[18] = 243);
    sign(&foreign, &key);
    refused(&node, &[text(&foreign)], "it is built for riscv64");
    let other = files.path().join("false");
    fs::copy("/bin/false", &other).expect("a program");
    sign(&other, &key);
    refused(&node, &[text(&other)], "its trial run failed");
    refused(&node, &["--rollback"], "no node has a previous binary");
    release_folder_is_verified(&node, &key, &foreign);
    assert!(!node.whole_log().contains(" on trial"));

    node.kubectl(&["create", "clusterrole", "paths", "--verb=get,post", "--non-resource-url=/shoal/*"]);
    node.kubectl(&["create", "clusterrolebinding", "paths", "--clusterrole=paths", "--user=eve"]);
    wait_until("the handler refuses a user whom RBAC admits", PATIENCE, || {
        let request = ["--as=eve", "create", "--raw", "/shoal/v1/upgrade/finalize", "-f", "/dev/null"];
        let refusal = node.try_kubectl(&request).expect_err("a refusal");
        if refusal.contains("only cluster administrators") { Ok(()) } else { Err(refusal) }
    });
    let start = format!("/shoal/v1/upgrade/binaries/{}/start", checksum(&older));
    wait_until("the audit log has the checksum", PATIENCE, || {
        node.run("grep", &["-r", &start, text(&node.data.join("audit"))])
    });
}

/// `node` requires the signature of `key`. `foreign` is a binary for riscv64.
fn release_folder_is_verified(node: &Machine, key: &rcgen::KeyPair, foreign: &Path) {
    let files = tempfile::tempdir().expect("a directory");
    let folder = files.path();
    let architecture = wait_healthy(node)[0]["architecture"].as_str().expect("an architecture").to_owned();
    let stem = format!("shoal_99.0.0_{architecture}");
    let binary = fake_release(folder, "crashing", &[]);
    let url = serve(node, folder);
    let public_key = public_key(key);

    refused(node, &[&url], "pass the URL of the folder");
    publish(folder, "shoal_99.0.0_riscv64", foreign);
    refused(node, &[&url], &format!("node a needs {stem}.tar.gz"));
    publish(folder, &format!("shoal_0.1.0_{architecture}"), &binary);
    refused(node, &[&url], "it has version 0.1.0, but node a runs");
    publish(folder, &stem, foreign);
    refused(node, &[&url], ".tar.gz is built for riscv64");
    publish(folder, &stem, &binary);
    refused(node, &[&url, "--dry-run"], "requires a signature");
    refused(node, &[&url, "--public-key", &public_key], "failed to fetch SHA256SUMS.minisig");

    let sums = folder.join("SHA256SUMS");
    sign(&sums, key);
    fs::rename(sign(&binary, key), folder.join(format!("{stem}.binary.minisig"))).expect("a rename");
    publish(folder, &stem, &binary);
    refused(node, &[&url, "--public-key", &public_key], "SHA256SUMS: its signature does not match");
    refused(node, &[&url, "--sha256", &checksum(&binary)], "SHA256SUMS: its SHA-256 checksum is");
    sign(&sums, key);
    upgrade(node, &[&url, "--public-key", &public_key, "--dry-run"]).expect("a signed folder");
    upgrade(node, &[text(folder), "--sha256", &checksum(&sums), "--dry-run"]).expect("a local folder");

    fs::write(folder.join(format!("{stem}.tar.gz")), "tampered").expect("a file");
    refused(node, &[&url], ".tar.gz does not match SHA256SUMS");
    fs::write(&sums, vec![b'a'; 2 << 20]).expect("a file");
    refused(node, &[&url], "it is larger than");
}

#[test]
fn feature_level_waits_for_the_finalization_or_the_delay() {
    let segment = Segment::new();
    let files = tempfile::tempdir().expect("a directory");
    let new = new_release(files.path());
    let mut node = Machine::new(&segment, "a", "hollow");
    node.can(level::OWN - 1);
    node.up(&[]);
    node.wait_usable();
    let field =
        |node: &Machine, pointer: &str| Ok::<_, String>(status(node)?.pointer(pointer).cloned().unwrap_or_default());
    let restart = |node: &mut Machine, level: u32| {
        node.terminate_node_process();
        node.can(level);
        node.up(&[]);
        wait_healthy(node);
    };

    // By hand, with the default delay.
    restart(&mut node, level::OWN);
    wait_until("the delay runs", PATIENCE, || same(field(&node, "/nodes/0/report/finalizesInSeconds")?.is_u64(), true));
    assert_eq!(field(&node, "/featureLevel"), Ok(json!(level::OWN - 1)));
    let has_backup_files = ["automatic-backups", "backup.key"].map(|name| node.data.join(name).exists());
    assert_eq!(has_backup_files, [level::OWN > level::CLOSED_DEFAULTS; 2]);
    upgrade(&node, &["--finalize"]).expect("a finalization");
    assert_eq!(field(&node, "/featureLevel"), Ok(json!(level::OWN)));
    wait_until("the objects from before it are saved", PATIENCE, || {
        same(node.try_shoal(&["backup", "list"])?.contains("before-finalization"), true)
    });

    // By `shoal upgrade`, no delay applies. The installed binary starts the selected one.
    node.shoal(&["config", "set", "upgrade.finalize_after", "0s"]);
    upgrade(&node, &[text(&new)]).expect("an upgrade");
    restart(&mut node, level::OWN + 1);
    assert_eq!(binaries(&node), [checksum(&new)]);
    assert_eq!(field(&node, "/levelHeldBy"), Ok(json!("the upgrade is not finalized")));
    assert_eq!(field(&node, "/featureLevel"), Ok(json!(level::OWN)));
    upgrade(&node, &["--finalize"]).expect("a finalization");
    assert_eq!(field(&node, "/featureLevel"), Ok(json!(level::OWN + 1)));
    refused(&node, &["--rollback"], "no node has a previous binary");

    // By hand, without a delay.
    restart(&mut node, level::OWN + 2);
    wait_until("the level rises", PATIENCE, || same(field(&node, "/featureLevel")?, json!(level::OWN + 2)));
}

/// The selection is written by hand, as a node of the first release with `shoal upgrade` writes it.
#[test]
fn launcher_reads_a_selection_of_format_1() {
    let data = tempfile::tempdir().expect("a directory");
    let installed = checksum(Path::new(SHOAL));
    let delivered = "ab".repeat(32);
    let directory = data.path().join("upgrade");
    fs::create_dir_all(directory.join(&delivered)).expect("a directory");
    fake_release(&directory.join(&delivered), "shoal", &["-DACTION=puts(\"delivered\")"]);
    let binary = |sha256: &str, level: u32| json!({ "sha256": sha256, "version": "1.0.0", "featureLevel": level });
    let select = |launcher: &str, level: u32, previous: Value| {
        let size = fs::metadata(SHOAL).expect("the binary").len();
        let selection = json!({
            "format": 1, "installed": { "path": SHOAL, "sha256": launcher, "sizeBytes": size, "modified": [0, 0] },
            "current": binary(&delivered, level), "previous": previous,
            "operation": 7, "timeoutSeconds": 120, "failingTasks": [],
        });
        fs::write(directory.join("selected.json"), selection.to_string()).expect("a file");
    };
    let run = |words: &[&str]| bounded(Command::new(SHOAL).args(words).args(["--data", text(data.path())]), PATIENCE);
    // The launcher acts before the unknown flag is an error.
    let start = || run(&["up", "--flag-of-a-later-release"]).expect_err("both binaries fail");
    let previous = binary(&installed, level::OWN);

    select(&installed, level::OWN, previous.clone());
    assert_eq!(run(&["status"]), Err("delivered\n".to_owned()), "other commands are handed over too");
    assert_eq!(start(), "delivered\n");
    fs::write(directory.join("starts"), [0; 5]).expect("a file");
    assert!(start().contains("5 times in a row; returning to"));

    select(&installed, level::OWN, previous.clone());
    run(&["upgrade", "--rollback", "--local"]).expect("a local rollback");
    assert!(start().contains("unexpected argument"));

    let replaced = "cd".repeat(32);
    select(&replaced, level::OWN + 1, Value::Null);
    assert!(start().starts_with("delivered\n"), "a package below the feature level is passed over");
    select(&replaced, level::OWN + 1, binary(&"ef".repeat(32), level::OWN + 1));
    assert!(start().starts_with("delivered\n"), "also during a later upgrade");
    select(&replaced, level::OWN, previous);
    assert!(start().contains("the installed binary has changed"));
    assert!(!directory.join("selected.json").exists());
}

fn upgrade(api: &Machine, arguments: &[&str]) -> Result<String, String> {
    let mut command = api.command(SHOAL);
    command.args(["upgrade", "--settle", "1s", "--server", &format!("https://{}", api.at())]);
    bounded(command.args(arguments), 4 * PATIENCE)
}

#[track_caller]
fn refused(api: &Machine, arguments: &[&str], reason: &str) {
    let printed = upgrade(api, arguments).expect_err(reason);
    assert!(printed.contains(reason), "expected {reason:?} in:\n{printed}");
}

fn status(api: &Machine) -> Result<Value, String> {
    serde_json::from_str(&api.try_shoal(&["upgrade", "--status", "-o", "json"])?).map_err(|error| error.to_string())
}

/// The reports of all nodes, once each is healthy.
fn wait_healthy(api: &Machine) -> Vec<Value> {
    wait_until("all nodes are healthy", PATIENCE, || {
        let status = status(api)?;
        let reports: Vec<Value> =
            status["nodes"].as_array().ok_or("no nodes")?.iter().map(|node| node["report"].clone()).collect();
        let is_healthy = reports.iter().all(|report| report["activity"] == "idle" && report["problem"].is_null());
        if is_healthy { Ok(reports) } else { Err(status.to_string()) }
    })
}

fn binaries(api: &Machine) -> Vec<String> {
    wait_healthy(api)
        .iter()
        .map(|report| report["running"]["sha256"].as_str().expect("a checksum").to_owned())
        .collect()
}

/// The node of each restart, by the time at the start of its line in the log.
fn restart_order(machines: &[&Machine]) -> Vec<String> {
    let mut restarts = Vec::new();
    for machine in machines {
        let log = machine.whole_log();
        let lines = log.lines().filter(|line| line.contains("restarting the node process with another binary"));
        restarts.extend(lines.map(|line| (line.to_owned(), machine.name.clone())));
    }
    restarts.sort();
    restarts.into_iter().map(|(_, name)| name).collect()
}

fn new_release(directory: &Path) -> PathBuf {
    let path = directory.join("shoal");
    bounded(Command::new("strip").arg("-o").arg(&path).arg(SHOAL), PATIENCE).expect("strip is installed");
    // The binary under test may have no symbols.
    let mut file = fs::File::options().append(true).open(&path).expect("the copy");
    file.write_all(b"new").expect("free space");
    path
}

fn fake_release(directory: &Path, name: &str, definitions: &[&str]) -> PathBuf {
    let path = directory.join(name);
    bounded(Command::new("cc").args(definitions).arg("-o").arg(&path).arg(FAKE_RELEASE), PATIENCE)
        .expect("cc is installed");
    path
}

/// Writes the tarball STEM.tar.gz with `binary`, and SHA256SUMS for the files of that stem.
fn publish(folder: &Path, stem: &str, binary: &Path) {
    let script = r#"cd "$0"; install -D "$2" "$1/bin/shoal"; tar -czf "$1.tar.gz" "$1"; sha256sum "$1".* >SHA256SUMS"#;
    bounded(Command::new("sh").args(["-ec", script, text(folder), stem, text(binary)]), PATIENCE).expect("a tarball");
}

/// Serves the folder on the machine's loopback interface, and returns its URL.
fn serve(machine: &Machine, folder: &Path) -> String {
    let listener = machine.inside(|| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let folder = text(folder).to_owned();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let head: String =
                BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let response = match fs::read(format!("{folder}{}", head.split(' ').nth(1).unwrap_or_default())) {
                Ok(body) => [&b"HTTP/1.0 200 OK\r\n\r\n"[..], &body].concat(),
                Err(_) => b"HTTP/1.0 404 Not Found\r\n\r\n".to_vec(),
            };
            let _ = stream.write_all(&response);
        }
    });
    url
}

fn public_key(key: &rcgen::KeyPair) -> String {
    STANDARD.encode([&b"Ed"[..], KEY_ID, key.public_key_raw()].concat())
}

/// Writes FILE.minisig as `minisign -S` does: Ed25519 over the BLAKE2b-512 digest, and over that and the comment.
fn sign(file: &Path, key: &rcgen::KeyPair) -> PathBuf {
    let hex = digest("b2sum", file);
    let bytes: Vec<u8> =
        (0..64).map(|index| u8::from_str_radix(&hex[2 * index..2 * index + 2], 16).expect("hex")).collect();
    let signature = key.sign(&bytes).expect("a signature");
    let global = STANDARD.encode(key.sign(&[&signature[..], b"test"].concat()).expect("a signature"));
    let signature = STANDARD.encode([&b"ED"[..], KEY_ID, &signature].concat());
    let path = file.with_extension("minisig");
    fs::write(&path, format!("untrusted comment: test\n{signature}\ntrusted comment: test\n{global}\n"))
        .expect("a file");
    path
}

fn checksum(file: &Path) -> String {
    digest("sha256sum", file)
}

fn digest(program: &str, file: &Path) -> String {
    let printed = bounded(Command::new(program).arg(file), PATIENCE).expect("coreutils are installed");
    printed.split(' ').next().expect("a digest").to_owned()
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a plain path")
}

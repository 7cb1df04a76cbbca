//! `shoal install` and `uninstall` below a staging directory, the confirmation prompt, and the support bundle.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use super::node::{Node, SHOAL, outcome, run, text};

const OLD_UNIT: &str = "[Unit]\nDescription=Shoal, a container orchestrator\n[Service]\nExecStart=/old/shoal up ";

/// Runs shoal in `directory`, with the arguments separated by spaces.
#[cfg(test)]
fn shoal_in(directory: &Path, arguments: &str) -> Result<String, String> {
    outcome(&Command::new(SHOAL).current_dir(directory).args(arguments.split(' ')).output().unwrap())
}

#[cfg(test)]
fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// Runs a command on a pseudo-terminal and types `answer`. Returns whether it succeeded, and the terminal's output.
#[cfg(test)]
pub fn on_terminal(mut command: Command, answer: &str) -> (bool, String) {
    let pty = nix::pty::openpty(None, None).unwrap();
    let slave = || pty.slave.try_clone().unwrap();
    let mut child = command.stdin(slave()).stdout(slave()).stderr(slave()).spawn().unwrap();
    let mut terminal = fs::File::from(pty.master);
    writeln!(terminal, "{answer}").unwrap();
    let status = child.wait().unwrap();
    // A process of another test may have inherited the slave, so the end of the output is marked instead.
    fs::File::from(pty.slave).write_all(b"\0").unwrap();
    let output = std::io::BufReader::new(terminal).bytes().map_while(Result::ok).take_while(|byte| *byte != 0);
    (status.success(), String::from_utf8_lossy(&output.collect::<Vec<_>>()).into_owned())
}

#[test]
fn install_rejects_invalid_flags_and_writes_nothing() {
    let top = tempfile::tempdir().unwrap();
    for (flags, expect) in [
        ("--no-such-flag", "--no-such-flag"),
        ("--set agent.max_pod=3", "agent.max_pods"),
        ("--listen nowhere", "listen"),
        ("--join 127.0.0.1:1", "shoal token create"),
        ("--join 127.0.0.1:1 --token-file missing", "missing"),
        ("--node-taint gpu", "EFFECT"),
        ("--node-label node-role.kubernetes.io/control-plane=", "kubectl label node"),
    ] {
        let error = shoal_in(top.path(), &format!("install --units units -- --data data {flags}")).unwrap_err();
        assert!(error.contains(expect), "{flags}: {error}");
        assert_eq!(fs::read_dir(top.path()).unwrap().count(), 0, "{flags}");
    }
}

#[test]
fn install_moves_the_flags_of_an_older_unit_into_the_configuration() {
    let top = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let root = top.path().canonicalize().unwrap();
    let (unit, config, token) =
        (root.join("shoal.service"), root.join("etc/shoal/config.toml"), root.join("etc/shoal/token"));
    fs::write(&unit, format!("{OLD_UNIT}--name old --zone z1 --join 127.0.0.1:1 --token shoal1.aa.bb.cc\n")).unwrap();
    fs::create_dir_all(root.join("etc/shoal")).unwrap();
    fs::write(&config, "# mine\n[agent]\nmax_pods = 7 # small\n").unwrap();
    fs::write(root.join("etc/shoal/backup.key"), "mine").unwrap();

    shoal_in(&root, "install --now --units . -- --data data --name new --node-label a=b").unwrap();
    let written = fs::read_to_string(&config).unwrap();
    let data = format!("data = \"{}/data\"", root.display());
    for line in ["# mine", "max_pods = 7 # small", "name = \"new\"", "zone = \"z1\"", "node_labels = [\"a=b\"]", &data]
    {
        assert!(written.lines().any(|other| other == line), "{line} in {written}");
    }
    assert_eq!((fs::read_to_string(&token).unwrap().trim(), mode(&token)), ("shoal1.aa.bb.cc", 0o600));
    let binary = root.join("usr/local/bin/shoal");
    let unit_text = fs::read_to_string(&unit).unwrap();
    assert!(unit_text.contains(&format!("\nExecStart={} up --config {}\n", binary.display(), config.display())));
    assert!(!(unit_text + &written).contains("shoal1."));

    run(Command::new(&binary).args(["install", "--units", text(&root)]));
    assert_eq!(fs::read_to_string(&config).unwrap(), written);

    for _ in 0..2 {
        shoal_in(&root, "uninstall --units .").unwrap();
        let left = run(Command::new("find").current_dir(&root));
        assert_eq!(left.lines().collect::<Vec<_>>(), [".", "./etc", "./etc/shoal", "./etc/shoal/backup.key"]);
    }
}

#[test]
fn host_check_refuses_only_a_new_node_whose_rules_are_rejected() {
    let top = tempfile::tempdir().unwrap();
    let check = "install --check --units staged -- --data data";
    let network = || run(Command::new("sh").args(["-ec", "nft list ruleset; ip -o link | cut -d: -f2"]));
    let before = network();
    assert!(shoal_in(top.path(), check).unwrap().contains("this host can run a node"));
    assert_eq!(network(), before);
    assert_eq!(fs::read_dir(top.path()).unwrap().count(), 0);

    // `scripts/soak distributions` has the real program.
    let nft = top.path().join("nft");
    fs::write(&nft, "#!/bin/sh\n[ \"$1\" != -f ] && echo 'nftables v0.9.8 (E.D.S.)'\n").unwrap();
    fs::set_permissions(&nft, fs::Permissions::from_mode(0o755)).unwrap();
    let with_old_nft = |arguments: &str| {
        Command::new(SHOAL).current_dir(top.path()).env("PATH", top.path()).args(arguments.split(' ')).output().unwrap()
    };
    let refusal = "this host is unsupported: nft 0.9.8 rejects the node's rules. Upgrade";
    for arguments in [check, "doctor --data data"] {
        let output = outcome(&with_old_nft(arguments)).unwrap_err();
        assert!(output.contains(refusal), "{arguments}: {output}");
    }
    outcome(&with_old_nft(&format!("{check} --runtime hollow"))).unwrap();

    fs::create_dir_all(top.path().join("data/pki")).unwrap();
    fs::write(top.path().join("data/pki/node.pem"), "").unwrap();
    let upgrade = with_old_nft(check);
    assert!(upgrade.status.success() && String::from_utf8_lossy(&upgrade.stderr).contains(refusal), "{upgrade:?}");
}

#[test]
fn purge_asks_on_a_terminal_and_uninstall_keeps_foreign_files() {
    let top = tempfile::tempdir().unwrap();
    let (data, config) = (top.path().join("data"), top.path().join("etc/shoal/config.toml"));
    for file in ["data/volumes/pvc-1/rows", "data/pki/ca.key", "data/backups/monday", "etc/shoal/config.toml"] {
        let path = top.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
    }
    fs::write(&config, format!("data = \"{}\"\nruntime = \"hollow\"\n", data.display())).unwrap();
    let started_with = |file: &Path| {
        let record = serde_json::json!({ "file": file, "flags": [] });
        fs::write(data.join("started.json"), record.to_string()).unwrap();
    };
    let ask = |arguments: &str, answer: &str| {
        let mut command = Command::new(SHOAL);
        command.current_dir(top.path()).args(arguments.split(' '));
        on_terminal(command, answer)
    };
    started_with(&config);
    for arguments in ["down --purge --data data", "uninstall --units ."] {
        let (succeeded, output) = ask(arguments, "n");
        assert!(!succeeded && output.contains("local volume pvc-1") && output.contains("[y/N]"), "{output}");
        let refusal = shoal_in(top.path(), arguments).expect_err("there is no terminal");
        assert!(refusal.contains("local volume pvc-1") && refusal.contains("--yes"), "{refusal}");
        assert!(data.join("volumes/pvc-1/rows").exists() && config.exists());
    }
    let (succeeded, output) = ask("uninstall --units . --data typo", "y");
    assert!(!succeeded && output.contains("Correct --data") && config.exists(), "{output}");
    let (succeeded, output) = ask("uninstall --units .", "y");
    assert!(succeeded, "{output}");
    let left = run(Command::new("find").current_dir(top.path()));
    assert_eq!(left.lines().collect::<Vec<_>>(), [".", "./data", "./data/backups", "./data/backups/monday"]);

    // A node that the staged installation did not start is not its to remove.
    started_with(Path::new("/dev/null"));
    shoal_in(top.path(), "uninstall --units . --data data").unwrap();
    assert!(data.join("started.json").exists());
}

#[test]
fn support_bundle_has_no_secrets_and_works_with_the_node_stopped() {
    let settings = "# HIDDEN\n[registries.\"registry.test\"]\nusername = \"jane\"\npassword = \"HIDDEN\"\n";
    let mut node = Node::start_with("hollow", settings);
    node.apply(
        "---\n{apiVersion: v1, kind: Secret, metadata: {name: s}, stringData: {key: HIDDEN}}\n---\n\
         {apiVersion: v1, kind: ConfigMap, metadata: {name: c}, data: {shown-key: HIDDEN}}\n---\n\
         {apiVersion: v1, kind: Pod, metadata: {name: p, annotations: {note: HIDDEN}}, spec: {containers: [\
         {name: a, image: shown-image, args: [HIDDEN], env: [{name: SHOWN_NAME, value: HIDDEN}]}]}}",
    );
    let (data, archive) = (node.data.path().join("node"), node.data.path().join("bundle.tar.gz"));
    let collect = || {
        run(Command::new(SHOAL).args(["support-bundle", "--data", text(&data), "--output", text(&archive)]));
        assert_eq!(mode(&archive), 0o600);
        let all = run(Command::new("tar").args(["-xzOf", text(&archive)]));
        for secret in ["HIDDEN", "SElEREVO", "PRIVATE KEY", "client-key-data"] {
            assert!(!all.contains(secret), "{:?}", all.lines().find(|line| line.contains(secret)));
        }
        all
    };
    let all = collect();
    for shown in ["shown-key", "shown-image", "SHOWN_NAME", "registry.test", "\"commit\"", "# TYPE shoal_"] {
        assert!(all.contains(shown), "{shown}");
    }
    node.terminate();
    let all = collect();
    assert!(all.contains("registry.test") && all.contains("cluster/pods.json: "), "{all}");
}

//! `shoal compose` with real containers, for a user who has only `edit` in one namespace.

use std::fs;

use super::node::{Node, SHOAL, outcome, text};

const FILE: &str = "name: shop
x-common: &common
  image: shoal.local/toolbox:latest
  volumes: ['data:/data']
  stop_grace_period: 1s
services:
  migrate:
    <<: *common
    command: ${MIGRATION}
  web:
    <<: *common
    command: [http-echo, --text, '${MIGRATION}']
    depends_on:
      migrate: {condition: service_completed_successfully}
volumes:
  data:
";

#[test]
fn compose_project_keeps_its_data_through_updates_and_down() {
    let node = Node::start("embedded");
    let directory = tempfile::tempdir().unwrap();
    let kubeconfig = directory.path().join("jane");
    fs::write(directory.path().join("compose.yaml"), FILE).unwrap();
    node.shoal(&["user", "create", "jane", "--output", text(&kubeconfig)]);
    node.kubectl(&["create", "rolebinding", "jane", "--clusterrole=edit", "--user=jane"]);
    node.eventually(&["auth", "can-i", "create", "jobs", "--as=jane"], |answer| answer.trim() == "yes");
    let set_migration =
        |command: &str| fs::write(directory.path().join(".env"), format!("MIGRATION={command}")).unwrap();
    let compose = |words: &str| {
        let mut command = node.command(SHOAL, &["compose"]);
        command.args(words.split(' ')).current_dir(directory.path()).env("KUBECONFIG", &kubeconfig);
        outcome(&command.output().unwrap())
    };
    let remaining = || node.kubectl(&["get", "pvc,deployments,jobs,pods", "-o", "name"]);

    assert!(compose("up").unwrap_err().contains("variable MIGRATION is not set"));
    assert_eq!(remaining(), "");

    set_migration("touch /data/first");
    compose("up -d").unwrap();
    let again = compose("up").unwrap();
    assert!(["created", "configured", "deleted"].iter().all(|verb| !again.contains(verb)), "{again}");
    let pods = compose("ps").unwrap();
    assert!(pods.contains("Running") && !pods.contains("migrate"), "{pods}");

    let before = remaining();
    let refusal = compose("-p other up").unwrap_err();
    assert!(refusal.contains("belongs to the Compose project shop"), "{refusal}");
    compose("-p other down -v").unwrap();
    assert_eq!(remaining(), before);

    // An unfinished migration holds back the update of its dependent.
    set_migration("sleep 600");
    let failure = compose("up --wait-timeout 10").unwrap_err();
    assert!(failure.contains("stopped before deployment/web"), "{failure}");
    assert_eq!(compose("exec -T web wget -q -O - http://127.0.0.1:8080/").unwrap(), "touch /data/first\n");

    compose("down").unwrap();
    assert_eq!(remaining().lines().count(), 1, "only the volume remains");
    set_migration("ls /data");
    compose("up web").unwrap();
    assert!(compose("logs -f migrate").unwrap().contains("first"));
    assert!(compose("up --force-recreate migrate").unwrap().contains("migrate created"));

    // Another workload needs the volume, although it has no pod now.
    let claim = node.kubectl(&["get", "pvc", "-o", "jsonpath={.items[0].metadata.name}"]);
    let volumes = serde_json::json!([{ "name": "data", "persistentVolumeClaim": { "claimName": claim.trim() } }]);
    let patch = serde_json::json!({ "spec": { "template": { "spec": { "volumes": volumes } } } }).to_string();
    node.kubectl(&["create", "deployment", "reader", "--image=shoal.local/toolbox:latest", "--replicas=0"]);
    node.kubectl(&["patch", "deployment", "reader", "-p", &patch]);
    assert!(compose("down -v").unwrap().contains("kept: deployment/reader uses it"));
    node.kubectl(&["delete", "deployment", "reader"]);
    compose("down -v").unwrap();
    assert_eq!(remaining(), "");
}

#[test]
fn compose_creates_a_namespace_only_on_request() {
    let node = Node::start("hollow");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yaml");
    fs::write(&file, "name: shop\nservices:\n  web: {image: shoal.local/toolbox}\n").unwrap();
    let up = |flag: &str| {
        let mut command = node.command(SHOAL, &["compose", "-f", text(&file), "-n", "shop", "up", flag]);
        outcome(&command.output().unwrap())
    };

    assert!(up("--detach").unwrap_err().contains("pass --create-namespace"));
    assert!(up("--create-namespace").unwrap().contains("namespace/shop created"));
    assert!(!up("--create-namespace").unwrap().contains("created"));
}

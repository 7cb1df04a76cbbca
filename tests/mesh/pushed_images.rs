//! `shoal image push` on several nodes: a user's workflow, bad input, and faults.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use shoal::runtime::images::Digest;

use super::harness::process::bounded;
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use crate::cluster::node::{SHOAL, text};
use crate::runtime_contract::image;

const APP: &str = "shoal.local/default/app:1";

#[test]
fn pushed_image_of_a_namespace_user_runs_on_a_worker_that_joins_later() {
    let segment = Segment::new();
    let mut api = Machine::found(&segment, "n0", "hollow");
    let user = segment.dir().join("jane.kubeconfig");
    api.shoal(&["user", "create", "jane", "--output", text(&user)]);
    api.kubectl(&["create", "rolebinding", "jane", "--clusterrole=edit", "--user=jane"]);
    let push_as_user = |version: &str, namespace: &str| {
        let archive = write_archive(&segment, &[image::layer(), image::file("who", version)]);
        bounded(piped(&api, &archive, &format!("push - app:1 -n {namespace}")).env("KUBECONFIG", &user), PATIENCE)
    };
    assert_contains(&wait_until("the push", PATIENCE, || push_as_user("one", "default")), "sent 2 of 2 layers");
    assert_contains(&push_as_user("one", "kube-system").unwrap_err(), "jane");
    let first = listed(&api)[0]["digest"].as_str().unwrap().to_owned();

    let worker = Machine::worker(&segment, "n1", "embedded", &api);
    let shared = segment.dir().join("shared");
    api.kubectl(&["label", "namespace", "default", "pod-security.kubernetes.io/enforce=privileged"]);
    api.apply(&reporting_pod(&shared, &first));
    let has_run = |versions: &str| {
        let read = || fs::read_to_string(shared.join("runs")).unwrap_or_default();
        wait_until("the container's start", 2 * PATIENCE, || same(read().as_str(), versions));
    };
    has_run("one/one ");
    assert_contains(&push_as_user("two", "default").unwrap(), "sent 1 of 2 layers");
    fs::write(shared.join("exit"), "").unwrap();
    has_run("one/one two/one ");
    api.kubectl(&["debug", "web", "-c", "debug", "--image", APP, "--", "cat", "/who"]);
    wait_until("the ephemeral container", PATIENCE, || {
        same(api.try_kubectl(&["logs", "web", "-c", "debug"])?.trim(), "two")
    });

    let archive = write_archive(&segment, &[image::file("who", "imported")]);
    for target in ["--all-nodes".to_owned(), format!("--data {}", text(&worker.data))] {
        let output = bounded(&mut piped(&api, &archive, &format!("import - {target}")), PATIENCE).unwrap();
        assert_contains(&output, "test.local/app:1 imported");
    }

    api.kill_9();
    fs::write(shared.join("exit"), "").unwrap();
    has_run("one/one two/one two/one ");
}

#[test]
fn pushed_images_survive_bad_input_a_killed_node_and_a_damaged_copy() {
    let segment = Segment::new();
    let mut api = Machine::found(&segment, "n0", "hollow");
    api.shoal(&["config", "set", "images.pushed_limit=1Mi"]);
    let holder = Machine::worker(&segment, "n1", "hollow", &api);
    let layer = image::file("who", "content");
    let archive = write_archive(&segment, std::slice::from_ref(&layer));
    refuses_bad_archives(&api, &archive);

    // While the second node cannot store the layer, the push cannot finish.
    let uid = api.field("namespace/default", ".metadata.uid");
    let obstacle = holder.data.join(format!("pushed-images/default_{uid}")).join(Digest::of(&layer).hex());
    fs::create_dir_all(&obstacle).unwrap();
    let mut client = api.command(SHOAL).args(["image", "push", text(&archive)]).stderr(Stdio::null()).spawn().unwrap();
    let blob = wait_until("the layer's upload", PATIENCE, || blob_path(&api, &layer));
    api.kill_9();
    client.kill().unwrap();
    assert!(!client.wait().unwrap().success());
    fs::remove_dir(obstacle).unwrap();
    api.up(&[]);
    api.wait_usable();
    assert_eq!(listed(&api), json!([]));
    wait_until("the repeated push", PATIENCE, || api.try_shoal(&["image", "push", text(&archive)]));
    assert_eq!(listed(&api)[0]["nodes"].as_array().unwrap().len(), 2);

    fs::write(blob, vec![b'x'; layer.len()]).unwrap();
    let late = Machine::worker(&segment, "n2", "hollow", &api);
    api.kubectl(&["run", "web", "--image", APP, r#"--overrides={"spec":{"nodeName":"n2"}}"#]);
    wait_until("the pod", 2 * PATIENCE, || same(api.field("pod/web", ".status.phase").as_str(), "Running"));
    assert_eq!(fs::read(blob_path(&late, &layer).unwrap()).unwrap(), layer);

    api.shoal(&["image", "rm", "--pushed", "app:1"]);
    api.kubectl(&["run", "waiting", "--image", APP]);
    wait_until("the diagnosis", PATIENCE, || {
        let (Ok(report) | Err(report)) = api.try_shoal(&["why", "pod/waiting"]);
        if report.contains("Push the image with") { Ok(()) } else { Err(report) }
    });

    let large = write_archive(&segment, &[image::file("large", &"x".repeat(2 << 20))]);
    assert_contains(&api.try_shoal(&["image", "push", text(&large)]).unwrap_err(), "images.pushed_limit");
}

fn refuses_bad_archives(api: &Machine, archive: &Path) {
    let whole = fs::read_to_string(archive).unwrap();
    let bad = archive.with_extension("bad");
    for (content, cause) in [(whole[..3_000].to_owned(), "truncated"), (whole.replace("content", "changed"), "digest")]
    {
        fs::write(&bad, content).unwrap();
        assert_contains(&api.try_shoal(&["image", "push", text(&bad)]).unwrap_err(), cause);
    }
    assert_eq!(listed(api), json!([]));
    assert!(blob_path(api, &image::file("who", "content")).is_err());
}

/// At each start, the container appends the versions of its image and of its image volume to `shared/runs`.
fn reporting_pod(shared: &Path, digest: &str) -> String {
    let script =
        "echo -n `cat /who`/`cat /image/who`' ' >>/shared/runs; until busybox rm /shared/exit; do sleep 0.2; done";
    let spec = json!({
        "nodeName": "n1",
        "terminationGracePeriodSeconds": 1,
        "volumes": [
            { "name": "shared", "hostPath": { "path": shared, "type": "DirectoryOrCreate" } },
            { "name": "image", "image": { "reference": format!("shoal.local/default/app@{digest}") } },
        ],
        "initContainers": [{ "name": "init", "image": format!("{APP}@{digest}"), "imagePullPolicy": "Always" }],
        "containers": [{
            "name": "main", "image": APP, "command": ["sh", "-c", script],
            "volumeMounts": [{ "name": "shared", "mountPath": "/shared" }, { "name": "image", "mountPath": "/image" }],
        }],
    });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "web" }, "spec": spec }).to_string()
}

fn write_archive(segment: &Segment, layers: &[Vec<u8>]) -> PathBuf {
    let path = segment.dir().join("app.tar");
    let diff_ids: Vec<_> = layers.iter().map(|layer| Digest::of(layer).to_string()).collect();
    image::write_as(&path, "test.local/app:1", layers, &diff_ids);
    path
}

/// `shoal image ARGUMENTS`, with the archive on a pipe and all output on standard output.
fn piped(machine: &Machine, archive: &Path, arguments: &str) -> Command {
    let mut command = machine.command("sh");
    command.args(["-c", &format!(r#"cat "$1" | "$0" image {arguments} 2>&1"#), SHOAL, text(archive)]);
    command
}

fn listed(api: &Machine) -> Value {
    serde_json::from_str::<Value>(&api.shoal(&["image", "list", "--pushed", "-o", "json"])).unwrap()["items"].take()
}

fn blob_path(machine: &Machine, content: &[u8]) -> Result<PathBuf, String> {
    let owners = fs::read_dir(machine.data.join("pushed-images")).map_err(|error| error.to_string())?;
    let mut paths = owners.flatten().map(|owner| owner.path().join(Digest::of(content).hex()));
    paths.find(|path| path.exists()).ok_or_else(|| format!("{} lacks the blob", machine.name))
}

#[track_caller]
fn assert_contains(output: &str, part: &str) {
    assert!(output.contains(part), "{part:?} is not in: {output}");
}

//! Chained CNI plugins on a real node. The plugins are scripts that record their calls; `scripts/soak cni` runs real ones.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

const PLUGIN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/cni/recorder");
const LIFECYCLE: [&str; 4] = ["ADD first", "ADD second", "DEL second", "DEL first"];

/// A machine with the chain of the plugins `first` and `second`.
struct ChainedNode {
    machine: Machine,
    /// Holds the configuration, the plugins and the record of their calls.
    directory: PathBuf,
}

impl ChainedNode {
    fn start(segment: &Segment, settings: &[(&'static str, &str)]) -> Self {
        let directory = segment.dir().join("cni");
        fs::create_dir(&directory).unwrap();
        for name in ["first", "second", "flannel"] {
            symlink(PLUGIN, directory.join(name)).unwrap();
        }
        for (name, types) in [("10-leftover", vec!["flannel", "first"]), ("20-chain", vec!["shoal", "first", "second"])]
        {
            let plugins: Vec<Value> = types.iter().map(|kind| json!({ "type": kind })).collect();
            let list = json!({ "cniVersion": "1.0.0", "name": name, "plugins": plugins });
            fs::write(directory.join(format!("{name}.conflist")), list.to_string()).unwrap();
        }
        let mut machine = Machine::new(segment, "n0", "embedded");
        machine.set("SHOAL_CNI_CONFIG_DIR", directory.to_str().unwrap());
        machine.set("SHOAL_CNI_PLUGIN_DIR", directory.to_str().unwrap());
        for &(variable, value) in settings {
            machine.set(variable, value);
        }
        machine.up(&[]);
        machine.wait_usable();
        Self { machine, directory }
    }

    fn create_pod(&self, name: &str) {
        self.machine.apply(&format!(
            "---\n{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{terminationGracePeriodSeconds: 1,
              containers: [{{name: main, image: shoal.local/toolbox, command: [sleep, forever]}}]}}}}"
        ));
    }

    fn wait_for_output(&self, args: &[&str], part: &str) {
        wait_until(part, PATIENCE, || {
            self.machine.try_kubectl(args).and_then(|text| if text.contains(part) { Ok(()) } else { Err(text) })
        });
    }

    fn run_pod(&self, name: &str) {
        self.create_pod(name);
        self.wait_for_output(&["get", "pod", name], "Running");
    }

    fn calls(&self, pod: &str) -> Vec<Value> {
        let text = fs::read_to_string(self.directory.join(format!("{pod}.calls"))).unwrap_or_default();
        // The last line may be incomplete.
        text.lines().map_while(|line| serde_json::from_str(line).ok()).collect()
    }

    /// Waits until the calls for a pod begin with `expected`, and returns all of them.
    fn wait_for_calls(&self, pod: &str, expected: &[&str]) -> Vec<Value> {
        wait_until(pod, PATIENCE, || {
            let calls = self.calls(pod);
            let names: Vec<&str> = calls.iter().take(expected.len()).filter_map(|call| call["call"].as_str()).collect();
            same(names.as_slice(), expected)?;
            Ok(calls)
        })
    }

    fn delete_all_pods(&self) {
        self.machine.kubectl(&["delete", "pods", "--all", "--wait=false"]);
        wait_until("no pod is left", PATIENCE, || {
            same(self.machine.try_kubectl(&["get", "pods", "-o=name"])?.trim(), "")
        });
        let records = self.machine.data.join("cni");
        wait_until("no record is left", PATIENCE, || same(fs::read_dir(&records).into_iter().flatten().count(), 0));
    }
}

#[test]
fn cni_plugins_run_in_order_only_for_pods_that_start_after_the_opt_in() {
    let segment = Segment::new();
    let mut node = ChainedNode::start(&segment, &[]);
    node.run_pod("before");
    node.machine.kill_node_process();
    node.machine.set("SHOAL_CNI_ENABLED", "true");
    node.machine.up(&[]);
    node.machine.wait_usable();
    node.run_pod("after");
    let address = node.machine.field("pod/after", ".status.podIP");
    let uid = node.machine.field("pod/after", ".metadata.uid");
    // DEL must use the stored configuration.
    fs::remove_file(node.directory.join("20-chain.conflist")).unwrap();
    node.delete_all_pods();

    assert_eq!(node.calls("before"), Vec::<Value>::new());
    let calls = node.wait_for_calls("after", &LIFECYCLE);
    let domains: Value = calls.iter().map(|call| call["input"]["prevResult"]["dns"]["domain"].clone()).collect();
    assert_eq!(domains, json!([null, "first", "second", "second"]));
    for call in &calls {
        let assigned = call["input"]["prevResult"]["ips"][0]["address"].as_str().unwrap();
        assert_eq!(assigned.split('/').next(), Some(address.as_str()));
        assert!(call["interface"].as_str().unwrap().contains(&address), "{call}");
        assert!(call["args"].as_str().unwrap().contains(&format!("K8S_POD_UID={uid}")), "{call}");
        assert_eq!(call["id"], calls[0]["id"]);
    }
}

#[test]
fn cni_plugin_faults_affect_only_their_pod() {
    let segment = Segment::new();
    let node = ChainedNode::start(&segment, &[("SHOAL_CNI_ENABLED", "true"), ("SHOAL_CNI_TIMEOUT", "4s")]);
    let faults = [("hang", "timed out"), ("fail", "no address is left"), ("garbage", "invalid result")];
    for (pod, _) in faults {
        node.create_pod(pod);
    }
    node.run_pod("healthy");
    for (pod, cause) in faults {
        let selector = format!("--field-selector=involvedObject.name={pod},reason=FailedCreatePodSandBox");
        let message = format!(r#"CNI plugin "second" of network "20-chain" failed on ADD: {cause}"#);
        node.wait_for_output(&["get", "events", &selector], &message);
        node.wait_for_calls(pod, &LIFECYCLE);
        assert_eq!(node.machine.field(&format!("pod/{pod}"), ".status.phase"), "Pending");
    }
    fs::write(node.directory.join("repaired"), "").unwrap();
    for (pod, _) in faults {
        node.wait_for_output(&["get", "pod", pod], "Running");
    }
    node.delete_all_pods();
}

#[test]
fn cni_plugins_get_their_del_after_a_reboot() {
    let segment = Segment::new();
    let mut node = ChainedNode::start(&segment, &[("SHOAL_CNI_ENABLED", "true")]);
    node.run_pod("web");
    node.machine.kill_9();
    // Without the records, `shoal down` removes the containers, namespaces and links as a power cut does.
    let records = node.machine.data.join("cni");
    let hidden = node.machine.data.join("hidden-records");
    fs::rename(&records, &hidden).unwrap();
    let config = node.machine.data.with_file_name("test.toml");
    node.machine.local(&["down", "--config", config.to_str().unwrap()]).unwrap();
    fs::rename(&hidden, &records).unwrap();
    assert_eq!(node.calls("web").len(), 2);

    node.machine.up(&[]);
    let calls = node.wait_for_calls("web", &[&LIFECYCLE[..], &LIFECYCLE[..2]].concat());
    assert_eq!(calls[2]["id"], calls[0]["id"]);
    assert_eq!(calls[2]["netns"], "");
    assert_eq!(calls[2]["input"]["prevResult"]["dns"]["domain"], "second");
    assert_ne!(calls[4]["id"], calls[0]["id"]);
    node.machine.wait_usable();
    node.delete_all_pods();
}

//! `shoal import`, with a second Shoal cluster as the source. It holds objects in the form that k3s gives them.
#![cfg(test)]

use std::fs;
use std::path::Path;
use std::process::Stdio;

use serde_json::{Value, json};

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

const SHOP: &str = include_str!("import/shop.yaml");
const DATABASE: &str = include_str!("import/database.yaml");
const COPY_IMAGE: &str = "--copy-image=shoal.local/toolbox:latest";

/// Rejects the stop of a Deployment, which follows the suspension of the CronJobs.
const KEEP_RUNNING: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: { name: keep-running }
spec:
  matchConstraints: { resourceRules: [{ apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [deployments] }] }
  validations: [{ expression: 'object.spec.replicas > 0 || request.dryRun' }]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: { name: keep-running }
spec: { policyName: keep-running, validationActions: [Deny] }
";

/// It would reject its own pod, because the backend serves no TLS.
const WEBHOOK: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: { name: pods }
webhooks:
  - name: pods.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: { service: { namespace: default, name: hook, port: 80 } }
    rules: [{ apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods] }]
";

struct Clusters {
    old: Machine,
    new: Machine,
    /// The kubeconfig of `old`, for use on `new`.
    from: String,
}

impl Clusters {
    fn start(segment: &Segment, runtime: &str) -> Self {
        let mut old = Machine::new(segment, "old", runtime);
        let mut new = Machine::new(segment, "new", runtime);
        old.up(&["--set=network.service_cidr=10.43.0.0/16", "--set=network.cluster_cidr=10.42.0.0/16"]);
        new.up(&[]);
        old.wait_usable();
        new.wait_usable();
        old.apply(SHOP);
        old.rolled_out("web");
        let from = path_in(segment, "k3s.yaml");
        let kubeconfig = fs::read_to_string(&old.kubeconfig).unwrap();
        fs::write(&from, kubeconfig.replace("127.0.0.1:6443", &old.at())).unwrap();
        Self { old, new, from }
    }

    fn import(&self, flags: &[&str]) -> Result<String, String> {
        self.new.try_shoal(&[&["import", "--from", &self.from], flags].concat())
    }

    fn report(&self, flags: &[&str]) -> Value {
        let printed = self.import(&[flags, &["-o=json"]].concat()).unwrap_or_else(|error| panic!("{error}"));
        serde_json::from_str(&printed).unwrap()
    }

    fn assert_source(&self, replicas: &str, is_suspended: &str) {
        assert_eq!(self.old.field("deployment/web", ".spec.replicas"), replicas);
        assert_eq!(self.old.field("cronjob/report", ".spec.suspend"), is_suspended);
    }

    /// Leaves a restore mark, as an interrupted command does.
    fn begin(&self, scope: &str) -> Result<String, String> {
        self.new.try_kubectl(&["create", &format!("--raw=/shoal/v1/restore{scope}/begin"), "-f=/dev/null"])
    }
}

#[test]
fn import_changes_nothing_until_it_can_complete() {
    let segment = Segment::new();
    let clusters = Clusters::start(&segment, "hollow");
    let Clusters { old, new, .. } = &clusters;
    let versions = |cluster: &Machine| {
        cluster.kubectl(&["get", "deploy,cronjob,svc", "-o=jsonpath={.items[*].metadata.resourceVersion}"])
    };
    let before = [old, new].map(versions);
    let report = clusters.report(&["--dry-run"]);
    assert_eq!(report["result"], "planned");
    assert_eq!(report["imported"]["deployments.apps"], 1);
    assert_eq!(report["stopped"], json!(["cronjobs.batch/default/report", "deployments.apps/default/web"]));
    assert_fails(clusters.import(&[]), "pass --yes");
    assert_fails(old.try_shoal(&["import", "--from", &clusters.from, "--yes"]), "are the same cluster");
    missing_permissions_are_named(&segment, &clusters);

    clusters.begin("").unwrap();
    assert_fails(clusters.import(&["--yes"]), "a restore is unfinished");
    assert_fails(clusters.begin("/imports/other"), "a restore is unfinished");
    assert!(new.shoal(&["restore", "--abandon"]).contains("was abandoned"));

    new.kubectl(&["create", "configmap", "settings", "--from-literal=origin=target"]);
    assert_fails(clusters.import(&["--yes"]), "Needs a decision:\n  configmaps/default/settings");
    assert_eq!([old, new].map(versions), before);

    let skip = "--skip=configmaps/default/settings";
    old.apply(KEEP_RUNNING);
    assert_fails(clusters.import(&["--yes", skip, "-n=default"]), "were started again");
    clusters.assert_source("1", "false");
    assert_eq!(versions(new), before[1]);
    old.kubectl(&["delete", "validatingadmissionpolicybinding", "keep-running"]);

    interrupted_import_is_continued_without_a_reader(&clusters, skip);
    assert_eq!(new.field("configmap/settings", ".data.origin"), "target");
}

#[test]
fn import_moves_workloads_with_their_identity_and_data() {
    let segment = Segment::new();
    let clusters = Clusters::start(&segment, "embedded");
    let Clusters { old, new, .. } = &clusters;
    let original = segment.dir().join("storage/pvc-data_default_data");
    fs::create_dir_all(&original).unwrap();
    old.apply(&DATABASE.replace("DIRECTORY", original.to_str().unwrap()));
    old.kubectl(&["create", "job", "migrate", "--from=cronjob/report"]);
    let completed = old.field("job/migrate", ".status.completionTime");
    wait_for_log(&original, "old");
    let managers = |cluster: &Machine| cluster.field("configmap/settings", ".metadata.managedFields[*].manager");
    let identities = |cluster: &Machine| {
        let fields = "-o=jsonpath={.items[*].metadata.uid} {.items[*].metadata.ownerReferences[*].uid}";
        cluster.kubectl(&["get", "deploy,rs,sts,job,cronjob,pvc,pv", fields])
    };

    let report = clusters.report(&["--yes", COPY_IMAGE]);
    assert_eq!(report["reverseCommand"], format!("shoal import --from {} --reverse", clusters.from));
    clusters.assert_source("0", "true");
    let volumes = new.data.join("volumes");
    wait_for_log(&volumes.join("pvc-data"), "old stop new");
    wait_for_log(&volumes.join(new.field("pvc/uploads", ".spec.volumeName")), "old stop new");
    wait_for_log(&original, "old stop");
    wait_until("the Service responds at its old address", PATIENCE, || {
        same(&*new.fetch("db-0", "10.43.0.50")?, "shop")
    });
    assert_eq!(identities(new), identities(old));
    assert_eq!(managers(new), managers(old));
    assert_eq!(new.field("cronjob/report", ".spec.suspend"), "false");
    assert_eq!(new.field("job/migrate", ".status.completionTime"), completed);
    assert_eq!(new.kubectl(&["get", "pods", "-l=job-name=migrate", "-o=name"]), "");

    let repeated = clusters.report(&["--yes", COPY_IMAGE]);
    assert_eq!((&repeated["imported"], &repeated["volumes"]), (&json!({}), &json!([])));

    clusters.import(&["--reverse"]).unwrap();
    clusters.assert_source("1", "false");
    wait_for_log(&original, "old stop old");
    assert_fails(clusters.import(&["--yes", COPY_IMAGE]), "--overwrite-volumes");
    imported_volume_is_backed_up_undeleted_and_moved(&segment, new);
    wait_for_log(&original, "old stop old");
}

fn missing_permissions_are_named(segment: &Segment, clusters: &Clusters) {
    let Clusters { old, new, .. } = clusters;
    let reader = path_in(segment, "reader");
    old.kubectl(&["create", "clusterrole", "reader", "--verb=get,list", "--resource=*.*"]);
    old.kubectl(&["create", "clusterrolebinding", "reader", "--clusterrole=reader", "--user=reader"]);
    old.shoal(&["user", "create", "reader", "--output", &reader]);
    assert_fails(new.try_shoal(&["import", "--from", &reader, "--yes"]), "the permission to patch");
    let guest = path_in(segment, "guest");
    new.shoal(&["user", "create", "guest", "--output", &guest]);
    assert_fails(clusters.import(&["--yes", "--kubeconfig", &guest]), "as a Shoal administrator");
}

fn interrupted_import_is_continued_without_a_reader(clusters: &Clusters, skip: &str) {
    let Clusters { old, new, from } = clusters;
    old.kubectl(&["create", "deployment", "hook", "--image=shoal.local/toolbox:latest"]);
    old.kubectl(&["expose", "deployment", "hook", "--port=80"]);
    old.rolled_out("hook");
    old.apply(WEBHOOK);
    let uid = old.field("namespace/kube-system", ".metadata.uid");
    clusters.begin(&format!("/imports/cluster{}", uid.replace('-', ""))).unwrap();
    assert_fails(clusters.import(&["--yes", skip, "-n=default"]), "another source or namespace is unfinished");

    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = new.command("timeout");
    command.args(["--signal=KILL", "120", env!("CARGO_BIN_EXE_shoal"), "import", "--from", from, "--yes", skip]);
    assert!(
        command.stdin(Stdio::null()).stdout(closed.try_clone().unwrap()).stderr(closed).status().unwrap().success()
    );
    assert!(new.shoal(&["restore", "--abandon"]).contains("no restore is in progress"));
    clusters.assert_source("0", "true");
    new.rolled_out("hook");
    assert_eq!(old.field("deployment/hook", ".spec.replicas"), "1", "the source still needs its webhook");
    let webhook = |cluster: &Machine| cluster.field("validatingwebhookconfiguration/pods", ".metadata.uid");
    assert_eq!(webhook(new), webhook(old));
    assert_eq!(new.field("validatingwebhookconfiguration/pods", ".webhooks[0].failurePolicy"), "Fail");
}

fn imported_volume_is_backed_up_undeleted_and_moved(segment: &Segment, new: &Machine) {
    let volume = new.data.join("volumes/pvc-data");
    let log = "old stop new stop";
    new.kubectl(&["delete", "statefulset", "db", "--cascade=foreground"]);
    let repository = path_in(segment, "repository");
    let passphrase = path_in(segment, "passphrase");
    fs::write(&passphrase, "secret\n").unwrap();
    new.shoal(&["backup", "--volumes", &repository, "--passphrase-file", &passphrase]);
    fs::write(volume.join("log"), "damaged").unwrap();
    new.shoal(&["restore", &repository, "--passphrase-file", &passphrase, "--overwrite-volumes=default/data"]);
    wait_for_log(&volume, log);

    new.kubectl(&["delete", "pvc", "data"]);
    wait_until("the volume is deleted", PATIENCE, || {
        same(new.try_kubectl(&["get", "pv", "-o=name"])?.contains("pvc-data") || volume.exists(), false)
    });
    new.shoal(&["undo", "pvc/data"]);
    wait_for_log(&volume, log);

    let worker = Machine::worker(segment, "worker", "embedded", new);
    wait_until("the volume moves", PATIENCE, || new.try_shoal(&["volume", "move", "data", "worker"]));
    wait_for_log(&worker.data.join("volumes/pvc-data"), log);
}

/// The database logs its node at each start, and `stop` when it terminates. Only the final pass can copy that line.
fn wait_for_log(volume: &Path, expected: &str) {
    wait_until(&format!("the log in {}", volume.display()), PATIENCE, || {
        let log = fs::read_to_string(volume.join("log")).map_err(|error| error.to_string())?;
        same(log.trim().replace('\n', " ").as_str(), expected)
    });
}

#[track_caller]
fn assert_fails(result: Result<String, String>, expected: &str) {
    assert!(result.as_ref().is_err_and(|message| message.contains(expected)), "expected {expected:?}: {result:?}");
}

fn path_in(segment: &Segment, name: &str) -> String {
    segment.dir().join(name).display().to_string()
}

//! Each procedure of the disaster recovery page as written, after which the lost machines are switched on.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use super::page;
use super::procedure::{PAGE, Procedure};
use crate::mesh::harness::{Machine, PATIENCE, Segment, holds, same, wait_until};
use crate::mesh::recover::member_check::{found_again, stays_member, wait_out};

/// A server that records its starts in its volume, and a Job that serves too.
const WORKLOADS: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db, namespace: shop }
spec:
  selector: { matchLabels: { app: db } }
  template:
    metadata: { labels: { app: db } }
    spec:
      nodeSelector: { disk: "yes" }
      terminationGracePeriodSeconds: 1
      containers:
        - name: main
          image: shoal.local/toolbox:latest
          imagePullPolicy: IfNotPresent
          command: [sh, -c, "echo started >> /data/starts; http-echo"]
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 16Mi } } }
---
apiVersion: batch/v1
kind: Job
metadata: { name: job, namespace: shop }
spec:
  template:
    metadata: { labels: { app: job } }
    spec:
      nodeSelector: { disk: "yes" }
      restartPolicy: Never
      containers: [{ name: main, image: "shoal.local/toolbox:latest", imagePullPolicy: IfNotPresent, args: [http-echo] }]
"#;
const BACK_UP: &str =
    "echo secret >passphrase.txt; shoal backup --volumes /mnt/backups --passphrase-file passphrase.txt";

struct Workloads {
    /// The database's record of its starts, relative to a data directory.
    starts: PathBuf,
    database_url: String,
    job_url: String,
}

impl Workloads {
    fn start(on: &Machine) -> Self {
        on.kubectl(&["create", "namespace", "shop"]);
        label(on);
        on.apply(WORKLOADS);
        let [database_url, job_url] = ["-l=app=db", "-l=app=job"].map(|selector| {
            wait_until("the pod serves", 2 * PATIENCE, || {
                let ip =
                    on.try_kubectl(&["get", "pods", "-n=shop", selector, "-o=jsonpath={.items[0].status.podIP}"])?;
                let url = format!("http://{}:8080/", ip.parse::<std::net::IpAddr>().map_err(|_| "no address")?);
                on.curl(&[&url]).map(|_| url)
            })
        });
        let volume = on.kubectl(&["get", "pvc/data-db-0", "-n=shop", "-o=jsonpath={.spec.volumeName}"]);
        Self { starts: format!("volumes/{volume}/starts").into(), database_url, job_url }
    }

    fn wait_starts(&self, on: &Machine, count: usize) {
        wait_until("the database has started on its data", 2 * PATIENCE, || {
            same(fs::read_to_string(on.data.join(&self.starts)).unwrap_or_default().lines().count(), count)
        });
    }
}

fn label(machine: &Machine) {
    wait_until("a label", PATIENCE, || {
        machine.try_kubectl(&["label", "--overwrite", "node", &machine.name, "disk=yes"])
    });
}

/// Ends the node without notice, and its containers with it.
fn power_off(machine: &mut Machine) {
    machine.kill_9();
    machine.local(&["down"]).unwrap();
}

fn rejoin(segment: &Segment, member: &mut Machine, out: &mut Machine) {
    Procedure::new(segment, "Rejoin a node").with_join(member.at()).step(member).step(out);
    label(out);
}

fn wait_healthy(machine: &Machine) {
    wait_until("the cluster is healthy", PATIENCE, || machine.local(&["status", "--check"]));
}

#[test]
fn every_recovery_procedure_has_a_test() {
    let sources = [include_str!("recovery.rs"), include_str!("../addresses.rs")].concat();
    for block in page::blocks(&fs::read_to_string(PAGE).unwrap()) {
        assert!(sources.contains(&format!("segment, {:?})", block.heading)), "no test runs {:?}", block.heading);
    }
}

#[test]
fn lost_quorum_and_the_return_of_the_removed_voters() {
    let segment = Segment::new();
    let mut n2 = Machine::found(&segment, "n2", "hollow");
    let token = n2.token(&[]);
    let mut n1 = Machine::joined(&segment, "n1", "hollow", &n2, &token);
    let mut n3 = Machine::joined(&segment, "n3", "embedded", &n2, &token);
    let workloads = Workloads::start(&n3);
    wait_until("three vote", PATIENCE, || same(n1.voters()?.len(), 3));
    n1.wait_caught_up(&n2);
    n2.kill_9();
    power_off(&mut n3);
    Procedure::new(&segment, "Lost quorum").step(&mut n1).step(&mut n1);

    n2.up(&[]);
    n3.up(&[]);
    for machine in [&n2, &n3] {
        wait_out(machine, "was removed");
    }
    workloads.wait_starts(&n3, 1);
    // It stays out without anyone to ask, and with a damaged record.
    assert!(n2.terminate_node_process().success());
    n2.cut_from(&n1);
    fs::write(n2.data.join("out.json"), "{").unwrap();
    n2.up(&[]);
    holds("it idles", Duration::from_secs(2), || same((n2.restart_if_ended(), n2.nodes().is_ok()), (false, false)));

    rejoin(&segment, &mut n1, &mut n3);
    workloads.wait_starts(&n3, 2);
    // The revocation of its name does not concern the new membership.
    n3.kill_node_process();
    n3.up(&[]);
    n3.wait_ready();
    wait_healthy(&n3);

    fs::write(n2.data.join("member.json"), "{").unwrap();
    n2.local(&["down", "--reset"]).unwrap();
    n2.wait_end(PATIENCE);
    let refusal = n2.refused(&[], PATIENCE);
    assert!(refusal.contains("this node was reset"), "{refusal}");
}

#[test]
fn restore_of_the_only_voter_and_the_return_of_the_other_nodes() {
    crate::disks::use_separate();
    let segment = Segment::new();
    let mut n1 = Machine::found(&segment, "n1", "hollow");
    let mut n2 = Machine::joined(&segment, "n2", "embedded", &n1, &n1.token(&[]));
    let mut worker = Machine::worker(&segment, "w", "hollow", &n1);
    let workloads = Workloads::start(&n2);
    let mut procedure = Procedure::new(&segment, "Restore the only voter");
    procedure.shell(&n1, "shoal backup --plain cluster.backup");
    worker.kill_9();
    procedure.step(&mut n1);

    worker.up(&[]);
    wait_out(&worker, "was replaced");
    wait_out(&n2, "was replaced");
    assert!(!n2.data.join("rejoin").exists(), "the standby's store must stay usable for a recovery");
    n2.curl(&[&workloads.database_url]).expect("a pod on a local volume keeps running");
    n2.curl(&[&workloads.job_url]).expect_err("the new cluster can start the Job again");
    assert!(n2.edge_pid().is_some());
    n1.sees(&[("n1", "alive")]).unwrap();
    rejoin(&segment, &mut n1, &mut n2);
    workloads.wait_starts(&n2, 2);
    wait_healthy(&n2);
}

#[test]
#[ignore = "soak step `recovery`"]
fn lost_cluster_and_the_return_of_its_voter() {
    let segment = Segment::new();
    let mut old = Machine::found(&segment, "old", "hollow");
    let mut survivor = Machine::worker(&segment, "n2", "embedded", &old);
    let workloads = Workloads::start(&survivor);
    let mut new = Machine::new(&segment, "n1", "hollow");
    let mut procedure = Procedure::new(&segment, "Lost cluster").with_join(new.at());
    procedure.shell(&old, BACK_UP);
    fs::write(survivor.data.join(&workloads.starts), "started\nnewer than the backup\n").unwrap();
    old.kill_9();
    survivor.take_credentials_of(&new);
    procedure.step(&mut survivor).step(&mut new).step(&mut survivor);
    label(&survivor);
    procedure.step(&mut new);
    workloads.wait_starts(&survivor, 3);

    // The two clusters are strangers, even though the old one removes a node of that name.
    old.up(&[]);
    wait_until("the old cluster removes n2", PATIENCE, || old.try_shoal(&["leave", "n2", "--force"]));
    stays_member(&[&new, &survivor]);
    wait_healthy(&new);
}

#[test]
#[ignore = "soak step `recovery`"]
fn lost_volumes_and_the_return_of_their_node() {
    let segment = Segment::new();
    let mut n1 = Machine::found(&segment, "n1", "embedded");
    let mut n3 = Machine::worker(&segment, "n3", "embedded", &n1);
    let workloads = Workloads::start(&n3);
    let mut procedure = Procedure::new(&segment, "Lost volumes");
    procedure.shell(&n1, BACK_UP);
    power_off(&mut n3);
    label(&n1);
    procedure.step(&mut n1);
    workloads.wait_starts(&n1, 2);

    n3.up(&[]);
    wait_out(&n3, "was removed");
    rejoin(&segment, &mut n1, &mut n3);
    stays_member(&[&n3]);
    workloads.wait_starts(&n3, 1);
    workloads.wait_starts(&n1, 2);
}

#[test]
#[ignore = "soak step `recovery`"]
fn a_replica_is_replaced_and_a_superseded_standby_is_recovered() {
    let segment = Segment::new();
    let mut n1 = Machine::found(&segment, "n1", "hollow");
    let mut n2 = Machine::joined(&segment, "n2", "hollow", &n1, &n1.token(&[]));
    n1.kubectl(&["create", "configmap", "kept"]);
    Procedure::new(&segment, "Replicas that differ").step(&mut n2);
    assert!(n2.whole_log().contains("moved the old store aside"));
    n2.wait_caught_up(&n1);
    wait_until("the standby has the CA key", PATIENCE, || same(n2.data.join("pki/ca.key").exists(), true));

    n2.kubeconfig = segment.dir().join("saved.kubeconfig");
    fs::copy(&n1.kubeconfig, &n2.kubeconfig).unwrap();
    found_again(&mut n1);
    wait_out(&n2, "was replaced");
    Procedure::new(&segment, "Return to the standby's store").step(&mut n1).step(&mut n2);
    n1.kill_9_if_it_runs();
    assert!(n1.refused(&[], PATIENCE).contains("this node was reset"));
    n2.kubectl(&["label", "configmap", "kept", "written=yes"]);
}

//! The metrics that every node reports about itself: its version, tasks and certificates, and its view of the quorum.

mod process;

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use shoal_api::handlers::health::tasks;
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::LiveIdentity;
use shoal_mesh::member::Life;
use shoal_model::{NodeId, Timestamp};
use shoal_store::Store;
use shoal_store::raft::ReplicaRole;
use shoal_world::task::Tasks;
use shoal_world::threads::Threads;

/// Reads local state at each scrape, and sends no message.
#[derive(Clone)]
pub struct NodeSeries {
    pub store: Store,
    pub mesh: Mesh,
    pub identity: LiveIdentity,
    pub tasks: Tasks,
}

impl NodeSeries {
    fn encode_quorum(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let replicas = self.store.members();
        let voters = replicas.iter().filter(|replica| replica.standing != ReplicaRole::Learner);
        let view = self.mesh.view().borrow().clone();
        let life = |node: &str| view.members.get(&NodeId(node.into())).map(|member| member.life);
        let is_alive = |node: &str| *node == *self.mesh.me().0 || life(node) == Some(Life::Alive);
        let alive_count = voters.clone().filter(|voter| is_alive(&voter.node)).count() as u64;
        let voter_count = voters.count() as u64;
        // A worker receives no heartbeats. While it is idle, gossip is its only sign of a lost quorum.
        let is_cut_off = self.store.is_worker() && alive_count * 2 <= voter_count;
        let has_leader = !is_cut_off && self.store.lost().is_none() && self.store.leader().is_some();
        let is_leader = has_leader && self.store.leads();
        let help = "1 if this node knows a leader and has not lost contact with the quorum.";
        gauge(encoder, "shoal_quorum_has_leader", help, u64::from(has_leader))?;
        gauge(encoder, "shoal_quorum_is_leader", "1 if this node is the leader.", u64::from(is_leader))?;
        gauge(encoder, "shoal_quorum_voters", "Number of voters.", voter_count)?;
        let help = "Number of voters that are alive according to this node's gossip.";
        gauge(encoder, "shoal_quorum_voters_alive", help, alive_count)?;
        if self.store.is_worker() {
            return Ok(());
        }
        let help = "Raft term, which rises with each election. Workers omit it.";
        gauge(encoder, "shoal_quorum_term", help, self.store.stats().term)?;
        let help = "Number of log entries that a replica lacks. Only the leader reports it.";
        let mut family =
            encoder.encode_descriptor("shoal_quorum_replica_lag_entries", help, None, MetricType::Gauge)?;
        for replica in replicas.iter().filter(|_| is_leader) {
            if let Some(lag) = replica.lag {
                ConstGauge::new(lag as i64).encode(family.encode_family(&[("replica", replica.node.as_str())])?)?;
            }
        }
        Ok(())
    }

    fn encode_certificates(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let signing_ca = self.identity.bundle().authorities().first().map(|ca| ca.certificate().clone());
        let certificates =
            [("node", Some(self.identity.certificate())), ("api", self.identity.api_certificate()), ("ca", signing_ca)];
        for (name, help, is_end) in [
            ("shoal_certificate_start_timestamp_seconds", "Unix time at which the certificate became valid.", false),
            ("shoal_certificate_expiration_timestamp_seconds", "Unix time at which the certificate expires.", true),
        ] {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (kind, certificate) in &certificates {
                let Some(certificate) = certificate else { continue };
                let time = if is_end { certificate.not_after } else { certificate.not_before };
                let seconds = ConstGauge::new(time.since(Timestamp(0)).as_secs() as i64);
                seconds.encode(family.encode_family(&[("certificate", *kind)])?)?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for NodeSeries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeSeries")
    }
}

impl Collector for NodeSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        encode_versions(&mut encoder)?;
        self.encode_quorum(&mut encoder)?;
        self.encode_certificates(&mut encoder)?;
        let failing = tasks::summaries(&self.tasks).iter().filter(|task| task.failing).count();
        let help = "Number of supervised tasks that are down or fail repeatedly.";
        gauge(&mut encoder, "shoal_tasks_failing", help, failing as u64)?;
        let help = "Number of asynchronous tasks in the node process, including those of connections and requests.";
        gauge(&mut encoder, "shoal_async_tasks", help, Threads::task_count() as u64)?;
        process::encode(&mut encoder)
    }
}

fn encode_versions(encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut numbers = shoal_kube::VERSION.trim_start_matches('v').split('.');
    let labels = [
        ("git_version", shoal_kube::VERSION),
        ("major", numbers.next().unwrap_or_default()),
        ("minor", numbers.next().unwrap_or_default()),
    ];
    let help = "1, with the version of the Kubernetes API as labels.";
    let mut family = encoder.encode_descriptor("kubernetes_build_info", help, None, MetricType::Gauge)?;
    ConstGauge::new(1_i64).encode(family.encode_family(&labels)?)?;
    let help = "1, with the version of Shoal as a label.";
    let mut family = encoder.encode_descriptor("shoal_build_info", help, None, MetricType::Gauge)?;
    ConstGauge::new(1_i64).encode(family.encode_family(&[("version", shoal_model::version::VERSION)])?)
}

fn gauge(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, value: u64) -> fmt::Result {
    ConstGauge::new(value as i64).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)
}

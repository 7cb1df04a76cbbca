//! The machines of a run, their true state, and the operator's access to them.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::clients::{self, ClientHost, Recording};
use super::history::OperatorHistory;
use super::manifests::{DATABASE, FENCED, LEDGER, WRITES_FILE};
use super::plan::NodeChoice;
use crate::cluster::Cluster;
use crate::node_api::ApiOutcome;
use crate::scenario::Scenario;
use crate::test_bed::disk::FrozenDisk;
use crate::test_bed::program::{bounded, within};
use shoal_cli::actors::QUORUM;
use shoal_cli::client::resources::{items, text};
use shoal_cli::failure::Failure;

/// The first and the longest pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// The standings of the replicas that vote.
pub const VOTERS: &[&str] = &["leader", "voter"];
const KUBECONFIG_FILE: &str = "kubeconfig";

pub struct OperatedCluster {
    /// Declared before the cluster, so that the disk thaws before the processes are stopped.
    pub frozen: Option<FrozenDisk>,
    pub cluster: Cluster,
    pub hosts: Vec<Arc<ClientHost>>,
    /// The directory with the operator's files and those that the pods share.
    pub files: PathBuf,
    /// The binary under test.
    pub binary: PathBuf,
    /// The machines that the current fault hit.
    pub lost: Vec<Arc<ClientHost>>,
    /// Whether a recovery gave up the lost machines.
    pub is_given_up: bool,
    /// The machines that were removed and have not joined again.
    pub removed: Vec<Arc<ClientHost>>,
    /// The indexes of the machines that run the old release.
    pub old: BTreeSet<usize>,
    /// The timeouts of a wait or a command, of a node's reaction, and of a request.
    pub settle: Duration,
    pub notice: Duration,
    pub request_timeout: Duration,
    recording: Arc<Recording>,
    _clients: JoinSet<()>,
}

impl OperatedCluster {
    /// Takes over a new cluster and starts the clients.
    pub async fn new(cluster: Cluster, scenario: &Scenario, notice: Duration) -> Result<Self, Failure> {
        let files = cluster.ground.dir().canonicalize()?.join("shared");
        std::fs::create_dir(&files)?;
        std::fs::write(files.join(KUBECONFIG_FILE), &cluster.kubeconfig)?;
        let writes = File::create_new(files.join(WRITES_FILE))?;
        let request_timeout = scenario.load.request_timeout;
        let binary = cluster.program.clone();
        let (mut hosts, mut old) = (Vec::new(), BTreeSet::new());
        for (index, (machine, api)) in cluster.machines.iter().zip(cluster.doors(request_timeout).await?).enumerate() {
            hosts.push(Arc::new(ClientHost { index, plot: machine.plot.clone(), api }));
            old.extend((machine.program != binary).then_some(index));
        }
        let recording = Arc::new(Recording { start: Instant::now(), history: Mutex::default() });
        Ok(Self {
            _clients: clients::start(&recording, &hosts, writes, scenario.load.every),
            frozen: None,
            cluster,
            hosts,
            files,
            binary,
            lost: Vec::new(),
            is_given_up: false,
            removed: Vec::new(),
            old,
            settle: scenario.settle,
            notice,
            request_timeout,
            recording,
        })
    }

    pub fn now(&self) -> Duration {
        self.recording.start.elapsed()
    }

    pub fn history(&self) -> MutexGuard<'_, OperatorHistory> {
        self.recording.history.lock()
    }

    pub fn log(&self, message: &str) {
        eprintln!("{:>7.1} s  {message}", self.now().as_secs_f64());
    }

    /// The machines that are neither lost nor removed.
    pub fn members(&self) -> Vec<Arc<ClientHost>> {
        let is_away =
            |host: &ClientHost| includes(&self.lost, &host.plot.name) || includes(&self.removed, &host.plot.name);
        self.hosts.iter().filter(|host| !is_away(host)).cloned().collect()
    }

    /// The member to which the operator sends requests.
    pub fn server(&self) -> Result<Arc<ClientHost>, Failure> {
        self.members().into_iter().next().ok_or_else(|| Failure::new("no member is left"))
    }

    pub async fn get(&self, path: &str) -> Result<Value, Failure> {
        self.server()?.api.get(path).await.map_err(|error| Failure::new(format!("GET {path}: {error}")))
    }

    /// Sends a merge patch once.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<(), Failure> {
        match self.server()?.api.ask(Method::PATCH, path, Some(("application/merge-patch+json", patch))).await {
            ApiOutcome::Done { .. } => Ok(()),
            other => Err(Failure::new(format!("PATCH {path}: {other:?}"))),
        }
    }

    pub async fn patch_node(&self, host: &ClientHost, patch: &Value) -> Result<(), Failure> {
        let path = format!("/api/v1/nodes/{}", host.plot.name);
        retry(self.settle, async || self.patch(&path, patch).await).await
    }

    /// `shoal` with the administrator's kubeconfig, in the directory `files`.
    pub fn command(&self, arguments: &[&str]) -> Result<Command, Failure> {
        let server = self.server()?;
        let mut command = within(&server.plot.namespace, &self.binary)?;
        command.current_dir(&self.files).args(arguments);
        command.args(["--kubeconfig", KUBECONFIG_FILE, "--server", &format!("https://{}", server.plot.at())]);
        self.log(&format!("  shoal {}", arguments.join(" ")));
        Ok(command)
    }

    /// Runs [`Self::command`] and returns its output.
    pub async fn shoal(&self, arguments: &[&str]) -> Result<String, Failure> {
        // An upgrade waits for each machine in turn.
        let result = bounded(self.command(arguments)?, self.settle * self.hosts.len() as u32).await;
        result.inspect_err(|failure| self.log(&format!("  failed: {}", failure.message())))
    }

    /// Runs a machine's own `shoal` as root on that machine.
    pub async fn shoal_on(&self, host: &ClientHost, arguments: &[&str]) -> Result<String, Failure> {
        let machine = self.cluster.machines.get(host.index).ok_or_else(|| Failure::new("no such machine"))?;
        let context = format!("shoal {} on {}", arguments.join(" "), host.plot.name);
        machine.command(arguments).await.map_err(|failure| failure.context(&context))
    }

    /// The machines whose replicas have one of these standings.
    pub async fn replicas(&self, standings: &[&str]) -> Result<Vec<Arc<ClientHost>>, Failure> {
        let quorum = retry(self.settle, async || self.get(QUORUM).await).await?;
        let replicas = items(&quorum, "replicas").iter();
        let matching = replicas.filter(|replica| standings.contains(&text(replica, "/standing").as_str()));
        Ok(matching.filter_map(|replica| self.host(&text(replica, "/node"))).collect())
    }

    pub async fn resolve(&self, subject: NodeChoice) -> Result<Arc<ClientHost>, Failure> {
        let find = async || {
            let host = match subject {
                NodeChoice::Leader => self.replicas(&["leader"]).await?.pop(),
                NodeChoice::Follower => self.replicas(&["voter"]).await?.pop(),
                NodeChoice::Database => self.last_writer(DATABASE),
                NodeChoice::Ledger => self.last_writer(LEDGER),
                NodeChoice::Fenced => self.last_writer(FENCED),
            };
            host.ok_or_else(|| Failure::new(format!("no machine matches {subject:?}")))
        };
        let host = retry(self.settle, find).await?;
        self.log(&format!("  {subject:?} is {}", host.plot.name));
        Ok(host)
    }

    fn last_writer(&self, workload: &str) -> Option<Arc<ClientHost>> {
        self.host(&self.history().writes.iter().rfind(|write| write.workload == workload)?.node)
    }

    pub fn host(&self, name: &str) -> Option<Arc<ClientHost>> {
        self.hosts.iter().find(|host| host.plot.name == name).cloned()
    }
}

pub fn includes(hosts: &[Arc<ClientHost>], name: &str) -> bool {
    hosts.iter().any(|host| host.plot.name == name)
}

/// Whether the node has recorded that it is out of its cluster.
pub fn is_out(host: &ClientHost) -> bool {
    host.plot.data.join("out.json").exists()
}

pub fn ensure(condition: bool, message: &str) -> Result<(), Failure> {
    if condition { Ok(()) } else { Err(Failure::new(message)) }
}

/// Repeats an attempt until it succeeds. The last attempt starts after `limit`, so a stall of the host fails nothing.
pub fn retry<'a, T: 'a>(
    limit: Duration,
    attempt: impl AsyncFn() -> Result<T, Failure> + 'a,
) -> Pin<Box<dyn Future<Output = Result<T, Failure>> + 'a>> {
    Box::pin(async move {
        let start = Instant::now();
        loop {
            let waited = start.elapsed();
            match attempt().await {
                Err(_) if waited < limit => sleep((waited / 5).clamp(PAUSE, MAX_PAUSE)).await,
                result => return result,
            }
        }
    })
}

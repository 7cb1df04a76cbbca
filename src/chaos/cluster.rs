//! The cluster of a run: founded, joined and waited for, then handed to faults.

use std::path::{Path, PathBuf};
use std::time::Duration;

use http::Method;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::machine::Machine;
use super::node_api::{ApiOutcome, NodeApi};
use super::scenario::Scenario;
use super::test_bed::TestBed;
use shoal_cli::actors::QUORUM;
use shoal_cli::arguments::chaos::ChaosRunFlags;
use shoal_cli::client::JSON;
use shoal_cli::client::resources::{items, text};
use shoal_cli::failure::Failure;

/// How long the cluster may take to stand.
const PATIENCE: Duration = Duration::from_secs(90);
/// How long one answer may take meanwhile.
const ANSWER: Duration = Duration::from_secs(5);
/// How often is looked.
const POLL: Duration = Duration::from_millis(100);

/// Nodes and the ground that they stand on. Dropping it ends and removes both, in this order.
pub struct Cluster {
    /// The nodes.
    pub machines: Vec<Machine>,
    /// The ground.
    pub ground: TestBed,
    /// The binary under test.
    pub program: PathBuf,
    /// The text of the administrator's kubeconfig.
    pub kubeconfig: String,
    /// The directory in which the logs are saved at the end.
    pub logs: Option<PathBuf>,
}

impl Cluster {
    /// Founds a cluster, and waits until every node is Ready and votes as it should.
    ///
    /// # Errors
    /// Where a node cannot be started, ends, or is not Ready in time.
    pub async fn found(scenario: &Scenario, ground: TestBed, flags: &ChaosRunFlags) -> Result<Self, Failure> {
        let program = flags.node_binary.clone().map_or_else(std::env::current_exe, std::fs::canonicalize)?;
        let old = flags.old_binary.as_ref().map_or_else(|| Ok(program.clone()), std::fs::canonicalize)?;
        let machines = ground
            .plots()
            .iter()
            .zip([&old, &program].into_iter().cycle())
            .map(|(plot, program)| Machine::new(plot.clone(), scenario, program.clone()))
            .collect::<Result<_, _>>()?;
        let mut cluster = Self { machines, ground, program, kubeconfig: String::new(), logs: flags.logs.clone() };
        cluster.ground.prepare_cuts().await?;
        cluster.start(scenario).await?;
        for archive in &flags.image {
            for machine in &cluster.machines {
                machine.import(archive).await?;
            }
        }
        Ok(cluster)
    }

    async fn start(&mut self, scenario: &Scenario) -> Result<(), Failure> {
        let mut seed: Option<(String, String)> = None;
        for nth in 0..self.machines.len() {
            let machine = self.machine(nth)?;
            machine.start(seed.as_ref().map(|(at, token)| (at.as_str(), token.as_str())))?;
            if seed.is_none() {
                let at = machine.plot.at();
                self.kubeconfig = self.credentials().await?;
                self.wait("n1 is not Ready", Self::founder_is_ready).await?;
                seed = Some((at, self.token().await?));
            }
        }
        let doors = self.doors(scenario.load.request_timeout).await?;
        self.wait_with(&doors, "not every node is Ready", all_ready).await?;
        self.wait_with(&doors, "the quorum is not complete", quorum_is_complete).await
    }

    /// The machine with this index.
    pub fn machine(&mut self, nth: usize) -> Result<&mut Machine, Failure> {
        self.machines
            .get_mut(nth)
            .ok_or_else(|| Failure::new(format!("node {} does not exist", Scenario::node_name(nth))))
    }

    /// Removes a node whose data are gone, and joins it again under its name.
    ///
    /// # Errors
    /// Where no other node runs, or it is not let in in time.
    pub async fn join_again(&mut self, nth: usize) -> Result<(), Failure> {
        let name = Scenario::node_name(nth);
        let deadline = Instant::now() + PATIENCE;
        let joined = loop {
            let other = self.machines.iter().find(|machine| machine.runs());
            let at = other.ok_or_else(|| Failure::new("no other node is running"))?.plot.at();
            let door = NodeApi::new(&self.kubeconfig, &at, ANSWER).await?;
            match admit_again(&door, &name).await {
                Ok(token) => break (at, token),
                Err(failure) if Instant::now() > deadline => return Err(failure),
                Err(_) => sleep(POLL).await,
            }
        };
        self.machine(nth)?.start(Some((&joined.0, &joined.1)))
    }

    /// A founder may be Ready before the namespace is there that tokens are kept in.
    async fn token(&mut self) -> Result<String, Failure> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self.machine(0)?.command(&["token", "create", "--ttl", "1h"]).await {
                Ok(token) => return Ok(token),
                Err(failure) => {
                    self.still_starting(&format!("failed to create a join token: {}", failure.message()), deadline)
                        .await?
                }
            }
        }
    }

    /// The admin's, which the founder writes when it starts.
    async fn credentials(&mut self) -> Result<String, Failure> {
        let path = self.machine(0)?.plot.data.join("admin.kubeconfig");
        let deadline = Instant::now() + PATIENCE;
        loop {
            match std::fs::read_to_string(&path) {
                Ok(text) if !text.is_empty() => return Ok(text),
                _ => self.still_starting("n1 has written no admin.kubeconfig", deadline).await?,
            }
        }
    }

    async fn still_starting(&mut self, lacks: &str, deadline: Instant) -> Result<(), Failure> {
        if let Some(death) = self.deaths().into_iter().next() {
            return Err(Failure::new(death));
        }
        if Instant::now() > deadline {
            let logs: String = self.machines.iter().map(|m| format!("\n{}:\n{}", m.plot.name, m.log_tail())).collect();
            return Err(Failure::new(format!("{lacks} after {PATIENCE:?}{logs}")));
        }
        sleep(POLL).await;
        Ok(())
    }

    async fn wait(&mut self, lacks: &str, ready: impl AsyncFn(&NodeApi) -> Result<(), String>) -> Result<(), Failure> {
        let at = self.machine(0)?.plot.at();
        let door = NodeApi::new(&self.kubeconfig, &at, ANSWER).await?;
        let deadline = Instant::now() + PATIENCE;
        while let Err(why) = ready(&door).await {
            self.still_starting(&format!("{lacks} ({why})"), deadline).await?;
        }
        Ok(())
    }

    async fn founder_is_ready(door: &NodeApi) -> Result<(), String> {
        ready(door, 1).await
    }

    async fn wait_with(
        &mut self,
        doors: &[NodeApi],
        lacks: &str,
        there: impl AsyncFn(&[NodeApi]) -> Result<(), String>,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + PATIENCE;
        while let Err(why) = there(doors).await {
            self.still_starting(&format!("{lacks} ({why})"), deadline).await?;
        }
        Ok(())
    }

    /// New connections to every node's API.
    ///
    /// # Errors
    /// Where the admin's credentials cannot be used.
    pub async fn doors(&self, patience: Duration) -> Result<Vec<NodeApi>, Failure> {
        let mut doors = Vec::new();
        for machine in &self.machines {
            doors.push(NodeApi::new(&self.kubeconfig, &machine.plot.at(), patience).await?);
        }
        Ok(doors)
    }

    /// The first running node whose replica has this role, or that has none, as the first one that answers has it.
    pub async fn first_with(&self, role: Option<&str>) -> Option<usize> {
        let running = || self.machines.iter().enumerate().filter(|(_, machine)| machine.runs());
        for (_, machine) in running() {
            let Ok(door) = NodeApi::new(&self.kubeconfig, &machine.plot.at(), ANSWER).await else { continue };
            let Ok(said) = door.get(QUORUM).await else { continue };
            let has_role = |node: &str| {
                let replicas = items(&said, "replicas");
                replicas.iter().find(|one| text(one, "/node") == node).map(|one| text(one, "/standing")).as_deref()
                    == role
            };
            return running().find(|(_, machine)| has_role(&machine.plot.name)).map(|(nth, _)| nth);
        }
        None
    }

    /// Processes that have ended by themselves since the last question.
    pub fn deaths(&mut self) -> Vec<String> {
        self.machines.iter_mut().filter_map(Machine::death).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let Some(dir) = &self.logs else { return };
        if let Err(error) = self.keep_logs(dir) {
            eprintln!("failed to save logs in {}: {error}", dir.display());
        }
    }
}

impl Cluster {
    fn keep_logs(&self, dir: &Path) -> std::io::Result<()> {
        std::fs::create_dir_all(dir)?;
        for machine in &self.machines {
            let plot = &machine.plot;
            if plot.log().exists() {
                std::fs::copy(plot.log(), dir.join(format!("{}.log", plot.name)))?;
            }
        }
        Ok(())
    }
}

/// Removes node `name`, and gives a token with which it may join again.
async fn admit_again(door: &NodeApi, name: &str) -> Result<String, Failure> {
    let nothing = serde_json::json!({});
    let path = format!("/shoal/v1/members/{name}/leave");
    match door.ask(Method::POST, &path, Some((JSON, &nothing))).await {
        ApiOutcome::Done { .. } | ApiOutcome::Refused(404, _) => {}
        other => return Err(Failure::new(format!("failed to remove {name}: {other:?}"))),
    }
    shoal_cli::token::make(door.session(), Duration::from_hours(1), Some(1)).await
}

/// Whether every node's API shows every node Ready.
pub async fn all_ready(doors: &[NodeApi]) -> Result<(), String> {
    for (nth, door) in doors.iter().enumerate() {
        ready(door, doors.len()).await.map_err(|why| format!("{}: {why}", Scenario::node_name(nth)))?;
    }
    Ok(())
}

async fn ready(door: &NodeApi, nodes: usize) -> Result<(), String> {
    let list = door.get("/api/v1/nodes").await?;
    let is_ready = |node: &&Value| {
        let conditions = items(node.get("status").unwrap_or(&Value::Null), "conditions");
        conditions.iter().any(|told| text(told, "/type") == "Ready" && text(told, "/status") == "True")
    };
    let ready: Vec<String> =
        items(&list, "items").iter().filter(is_ready).map(|node| text(node, "/metadata/name")).collect();
    if ready.len() >= nodes {
        Ok(())
    } else {
        Err(format!("{} of {nodes} nodes are Ready: {}", ready.len(), ready.join(",")))
    }
}

/// Whether as many nodes vote as a cluster of this size has voters by default, and one leads.
async fn quorum_is_complete(doors: &[NodeApi]) -> Result<(), String> {
    let door = doors.first().ok_or("the cluster has no node")?;
    let said = door.get(QUORUM).await?;
    let votes = |replica: &&Value| ["leader", "voter"].contains(&text(replica, "/standing").as_str());
    let voters = items(&said, "replicas").iter().filter(votes).count();
    let wanted = match doors.len() {
        0..3 => 1,
        3..7 => 3,
        _ => 5,
    };
    let led = said.get("leader").is_some_and(Value::is_string);
    if voters >= wanted && led { Ok(()) } else { Err(format!("{voters} of {wanted} voters: {said}")) }
}

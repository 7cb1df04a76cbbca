//! The nodes of the bench, each with an address of its own on the loopback of a new network namespace: replicas and the last
//! worker as processes, other workers in this one. All join with a token, as any node does.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use http::Method;
use nix::sched::{CloneFlags, CpuSet, sched_setaffinity, unshare};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::actors::QUORUM;
use crate::client::resources::{items, text};
use crate::client::{JSON, Session};
use crate::failure::Failure;
use crate::settings::{Settings, Sources, TOKEN_VARIABLE};
use crate::up::IS_READY;
use shoal_actors::liveness::DECLARING;
use shoal_actors::node::restart::Restarts;
use shoal_actors::node::{Node, boot};
use shoal_actors::settings::Secret;
use shoal_model::CollectTree as _;
use shoal_world::task::spawn_blocking;

/// Three voters and two standbys.
pub const REPLICAS: u16 = 5;
/// So many workers make a line of progress.
const WORKERS_A_LINE: usize = 100;
/// The next worker starts when so many sleeps of a millisecond, two each by the timer's steps, end within so long.
const TURN_SLEEPS: usize = 3;
const TURN_WITHIN: Duration = Duration::from_millis(20);
/// Where workers keep their data: they would each have a disk, and here would share that of the replicas.
const MEMORY: &str = "/dev/shm";
/// Bound on the start of the replicas, and of the last worker.
const STARTS_WITHIN: Duration = Duration::from_mins(1);
/// The longest wait for a declaration. It covers the highest `mesh.patience`.
const DECLARED_WITHIN: Duration = Duration::from_mins(3);
/// The name of a node's consensus threads, and their nice value in the workers' process.
const CONSENSUS_THREAD: &str = "shoal-consensus";
const CONSENSUS_NICE: i32 = -10;
/// What all nodes are told, beside what the flags say.
const SETTINGS: &str = "runtime = 'hollow'\n[control]\nvoters_max = 3\n";

/// Its processes and its directory go with it.
pub struct ScaleCluster {
    dir: PathBuf,
    workers_dir: PathBuf,
    /// The replicas, then the last worker.
    children: Vec<Child>,
    token: String,
    /// `None` if the replicas share the CPUs of this process.
    replica_cpus: Option<CpuSet>,
}

impl ScaleCluster {
    /// Moves the calling thread, and those that it starts, into the new network.
    pub fn new(node_prefix: u8, patience: u8, replica_cpus: Option<CpuSet>) -> Result<Self, Failure> {
        unshare(CloneFlags::CLONE_NEWNET).map_err(|error| {
            Failure::from(error).context("creating a network namespace requires root; run with sudo")
        })?;
        for words in ["link set lo up mtu 1500", "address add 10.213.0.1/16 dev lo"] {
            if !Command::new("ip").args(words.split(' ')).status().is_ok_and(|status| status.success()) {
                return Err(Failure::new(format!("`ip {words}` failed")));
            }
        }
        shoal_runtime::machine::raise_open_files();
        let dir = std::env::temp_dir().join(format!("shoal-scale-{}", std::process::id()));
        let workers_dir = PathBuf::from(format!("{MEMORY}/shoal-scale-workers-{}", std::process::id()));
        for dir in [&dir, &workers_dir] {
            std::fs::DirBuilder::new().mode(0o700).create(dir)?;
        }
        // The workers share one process, which would hold a simulated tunnel for each pair of them.
        let network = format!("[network]\nnode_prefix = {node_prefix}\nencryption = 'off'\n");
        let settings = format!("{SETTINGS}{network}[mesh]\npatience = {patience}\n");
        std::fs::write(dir.join("all.toml"), settings)?;
        Ok(Self { dir, workers_dir, children: Vec::new(), token: String::new(), replica_cpus })
    }

    /// Those of the replicas.
    pub fn processes(&self) -> Vec<u32> {
        self.children.iter().take(REPLICAS.into()).map(Child::id).collect()
    }

    /// Gives the founder's API once three vote.
    pub async fn start_replicas(&mut self) -> Result<Session, Failure> {
        self.spawn(0)?;
        let (api, token) = until(async || {
            let kubeconfig = std::fs::read_to_string(self.dir.join("n0").join(boot::ADMIN_KUBECONFIG))?;
            let api = Session::from_text(&kubeconfig, &format!("https://{}:6443", address(0))).await?;
            // A replica that is still starting would put the level that workers need off by half a minute.
            let said = api.get(QUORUM, JSON).await?;
            if said.pointer("/featureLevel/cluster") != said.pointer("/featureLevel/release") {
                return Err(Failure::new("the cluster's feature level was not raised"));
            }
            let made = api.write(Method::POST, "/shoal/v1/tokens", JSON, &json!({ "ttl_seconds": 3600 })).await?;
            Ok((api, text(&made, "/token")))
        })
        .await?;
        self.token = token;
        (1..REPLICAS).try_for_each(|nth| self.spawn(nth).map(drop))?;
        until(async || {
            let said = api.get(QUORUM, JSON).await?;
            let all = items(&said, "replicas");
            let standbys = all.iter().filter(|one| text(one, "/standing") == "learner").count();
            ((all.len(), standbys) == (REPLICAS.into(), 2))
                .then_some(())
                .ok_or_else(|| Failure::new("the cluster does not have three voters"))
        })
        .await?;
        Ok(api)
    }

    /// Starts `count` workers on `runtime`, and returns them once all are Ready.
    pub async fn start_workers(&self, runtime: &Handle, count: u16, at_once: u16) -> Result<Vec<Node>, Failure> {
        let start = async |nth| {
            let flags = self.flags(REPLICAS + nth);
            let sources = Sources { file: Some(self.dir.join("all.toml")), flags, ..Sources::default() };
            let mut settings = Settings::load(&sources)?.node;
            settings.mesh.token = Some(Secret::new(self.token.clone()));
            let started = runtime.spawn(async move {
                let node = boot::start(&settings, &Restarts::default()).await?;
                node.ready(&settings.name).await;
                Ok::<_, boot::Error>(node)
            });
            Ok::<_, Failure>(started.await??)
        };
        let turns = futures::stream::iter(0..count).then(|nth| in_turn(runtime, nth));
        let mut starting = std::pin::pin!(turns.map(start).buffer_unordered(at_once.into()));
        let (mut workers, began) = (Vec::new(), Instant::now());
        while let Some(worker) = starting.try_next().await? {
            workers.push(worker);
            if workers.len() % WORKERS_A_LINE == 0 {
                eprintln!("  {} workers are Ready after {:.1?}", workers.len(), began.elapsed());
            }
        }
        Ok(workers)
    }

    /// Starts the worker of this number as a process. Gives its id, and how long it took to say that it is Ready.
    pub async fn start_process(&mut self, nth: u16) -> Result<(u32, Duration), Failure> {
        let (began, log) = (Instant::now(), self.log(REPLICAS + nth));
        let id = self.spawn(REPLICAS + nth)?;
        // On a thread of its own: the workers of this process are busy with the news.
        let ready = move || loop {
            let said = std::fs::read_to_string(&log)?;
            if said.contains(IS_READY) {
                return Ok((id, began.elapsed()));
            }
            if began.elapsed() > STARTS_WITHIN || has_ended(id) {
                return Err(Failure::new(format!("one more worker is not Ready: {}", std::fs::read_to_string(&log)?)));
            }
            std::thread::sleep(Duration::from_millis(10));
        };
        spawn_blocking(ready).await?
    }

    fn log(&self, nth: u16) -> PathBuf {
        self.dir.join(format!("n{nth}.log"))
    }

    /// From the replicas' logs: the number of declarations, and of nodes whose traffic was withdrawn on suspicion.
    pub fn verdicts(&self) -> Result<[f64; 2], Failure> {
        let logs = (0..REPLICAS).map(|nth| std::fs::read_to_string(self.log(nth)));
        let logs = logs.collect::<Result<String, _>>()?;
        let sets = logs.lines().filter_map(|line| line.split_once("suspected={"));
        let suspects: BTreeSet<&str> = sets.flat_map(|(_, names)| names.split('"').skip(1).step_by(2)).collect_tree();
        Ok([u32::try_from(logs.matches(DECLARING).count())?, u32::try_from(suspects.len())?].map(f64::from))
    }

    /// Kills the worker that [`Self::start_process`] started, and returns the time until it is declared dead.
    pub async fn kill_process(&mut self, api: &Session, nth: u16) -> Result<Duration, Failure> {
        let (path, killed) = (format!("/api/v1/nodes/n{}", REPLICAS + nth), Instant::now());
        self.children.iter_mut().skip(REPLICAS.into()).try_for_each(Child::kill)?;
        while killed.elapsed() < DECLARED_WITHIN {
            let node = api.get(&path, JSON).await?;
            let conditions = shoal_kube::json::list(&node, "/status/conditions");
            if conditions.iter().any(|one| text(one, "/type") == "Ready" && text(one, "/status") == "Unknown") {
                return Ok(killed.elapsed());
            }
            sleep(Duration::from_millis(20)).await;
        }
        Err(Failure::new("the killed worker was not declared dead"))
    }

    /// A seed lets few join from one address, so each has a few of the later ones.
    fn flags(&self, nth: u16) -> Vec<(String, String)> {
        let dir = if nth < REPLICAS { &self.dir } else { &self.workers_dir };
        let data = dir.join(format!("n{nth}")).display().to_string();
        let own = [
            ("name", format!("n{nth}")),
            ("address", address(nth).to_string()),
            ("listen", format!("{}:6443", address(nth))),
            ("run", format!("{data}/run")),
            ("data", data),
        ];
        let seed = (nth > 0).then(|| ("join", format!("{}:6443", address(nth / 24))));
        let barred = (nth >= REPLICAS).then(|| ("control.eligible", "false".to_owned()));
        own.into_iter().chain(seed).chain(barred).map(|(key, value)| (key.to_owned(), value)).collect()
    }

    fn spawn(&mut self, nth: u16) -> Result<u32, Failure> {
        let mut up = Command::new(std::env::current_exe()?);
        up.args(["up", "--config"]).arg(self.dir.join("all.toml"));
        up.args(self.flags(nth).iter().map(|(key, value)| format!("--set={key}={value}")));
        up.envs((nth > 0).then_some((TOKEN_VARIABLE, &self.token)));
        up.stdin(Stdio::null()).stderr(std::fs::File::create(self.log(nth))?);
        // SAFETY: between fork and exec only one system call is made.
        unsafe { up.pre_exec(|| Ok(set_pdeathsig(Signal::SIGKILL)?)) };
        if let Some(cpus) = self.replica_cpus.filter(|_| nth < REPLICAS) {
            // SAFETY: as above.
            unsafe { up.pre_exec(move || Ok(sched_setaffinity(Pid::from_raw(0), &cpus)?)) };
        }
        let child = up.spawn()?;
        let id = child.id();
        self.children.push(child);
        Ok(id)
    }
}

impl Drop for ScaleCluster {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill().and_then(|()| child.wait());
        }
        let _ = [&self.dir, &self.workers_dir].map(std::fs::remove_dir_all);
    }
}

/// Raises the priority of this process' consensus threads. They carry the connections of all workers, but the kernel would
/// give them the CPU share of one node's.
pub fn prioritize_heartbeats() -> std::io::Result<()> {
    for task in std::fs::read_dir("/proc/self/task")? {
        let task = task?;
        let name = std::fs::read_to_string(task.path().join("comm")).unwrap_or_default();
        let id = task.file_name().to_str().and_then(|id| id.parse::<nix::libc::id_t>().ok());
        let Some(id) = id.filter(|_| name.trim_end() == CONSENSUS_THREAD) else { continue };
        set_nice(id, CONSENSUS_NICE)?;
    }
    Ok(())
}

/// Runs the measuring `client` at the priority of the workers' heartbeats, which would otherwise delay it.
pub async fn prioritize_client<T>(client: impl Future<Output = T>) -> T {
    // SAFETY: the call takes only integers. It cannot fail for the calling thread.
    let before = unsafe { nix::libc::getpriority(nix::libc::PRIO_PROCESS, 0) };
    // `prioritize_heartbeats` has already reported a missing permission.
    let _ = set_nice(0, CONSENSUS_NICE);
    let output = client.await;
    let _ = set_nice(0, before);
    output
}

/// Thread 0 is the calling thread.
fn set_nice(thread: nix::libc::id_t, nice: i32) -> std::io::Result<()> {
    // SAFETY: the call takes only integers.
    if unsafe { nix::libc::setpriority(nix::libc::PRIO_PROCESS, thread, nice) } != 0 {
        return Err(std::io::Error::last_os_error());
    }
    Ok(())
}

/// Gives `nth` once tasks wait little for a processor. Machines would each have their own; here a worker that starts takes them
/// from those that run, until they take each other for dead.
async fn in_turn(runtime: &Handle, nth: u16) -> u16 {
    loop {
        let began = Instant::now();
        let _ = runtime
            .spawn(async {
                for _ in 0..TURN_SLEEPS {
                    sleep(Duration::from_millis(1)).await;
                }
            })
            .await;
        if began.elapsed() < TURN_WITHIN {
            return nth;
        }
    }
}

/// Of a child that nobody has waited for.
fn has_ended(id: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{id}/stat")).is_ok_and(|stat| stat.contains(") Z "))
}

fn address(nth: u16) -> Ipv4Addr {
    let [high, low] = (nth + 1).to_be_bytes();
    Ipv4Addr::new(10, 213, high, low)
}

async fn until<T>(ask: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    let deadline = Instant::now() + STARTS_WITHIN;
    loop {
        match ask().await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(100)).await,
            outcome => return outcome.map_err(|failure| failure.context("the replicas did not start")),
        }
    }
}

//! A node of the test's own: started, asked through kubectl, killed, ended with all that it made.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use crate::disks::SeparateDisks;
use crate::edge_process as edge;
use crate::runtime_contract::image;
use crate::wait;

/// The binary under test.
pub const SHOAL: &str = env!("CARGO_BIN_EXE_shoal");
/// How long anything may take before the test fails. Generous: the machines are shared.
pub const PATIENCE: Duration = Duration::from_secs(90);

/// Numbers the nodes of this process, which share its network namespace.
static NEXT: AtomicU16 = AtomicU16::new(0);

/// A running node.
pub struct Node {
    disks: Option<SeparateDisks>,
    /// Its data directory, removed at the end.
    pub data: tempfile::TempDir,
    /// Port of its API.
    pub port: u16,
    /// The nodes of one test would compete for the default port.
    kubelet_port: u16,
    runtime: String,
    bridge: String,
    /// What only the node's process is told.
    environment: Vec<(String, String)>,
    process: Option<Child>,
}

impl Node {
    /// Starts a node on `runtime` and waits until it is Ready.
    pub fn start(runtime: &str) -> Self {
        Self::start_with(runtime, "")
    }

    /// Like [`Node::start`], with further settings (TOML).
    pub fn start_with(runtime: &str, settings: &str) -> Self {
        let data = tempfile::tempdir().expect("a temporary directory");
        let nth = NEXT.fetch_add(1, Ordering::SeqCst);
        // A node names its cgroup after its bridge, and all tests share the cgroups.
        let bridge = format!("sht{:x}n{nth:x}", std::process::id());
        let (port, kubelet_port) = (next_port(), next_port());
        let (runtime, environment) = (runtime.into(), Vec::new());
        let mut node = Self { disks: None, data, port, kubelet_port, runtime, bridge, environment, process: None };
        node.disks = SeparateDisks::if_requested(&node.data.path().join("node"));
        node.configure(settings, nth);
        node.launch();
        node
    }

    /// A node that names its bridge and table itself, or is told them by its environment.
    pub fn start_beside_others(environment: &[(&str, &str)]) -> Self {
        let mut node = Self::unconfigured("embedded");
        node.environment = environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        node.launch();
        node
    }

    /// The same, not started yet; its pods have addresses of their own.
    pub fn unconfigured(runtime: &str) -> Self {
        let nth = NEXT.fetch_add(1, Ordering::SeqCst);
        let data = tempfile::tempdir().expect("a temporary directory");
        let (runtime, bridge) = (runtime.into(), String::new());
        let (port, kubelet_port) = (next_port(), next_port());
        let node = Self { disks: None, data, port, kubelet_port, runtime, bridge, environment: Vec::new(), process: None };
        let range = format!("[network]\npod_cidr = \"10.{}.{}.0/24\"\n", 200 + nth / 200, nth % 200);
        fs::write(node.config(), range).expect("the test's settings");
        node
    }

    fn configure(&self, settings: &str, nth: u16) {
        let bridge = &self.bridge;
        let text = format!(
            "{settings}\n[network]\nbridge = \"{bridge}\"\ntable = \"shoal_{bridge}\"\npod_cidr = \"10.{}.{}.0/24\"\n",
            200 + nth / 200,
            nth % 200,
        );
        fs::write(self.config(), text).expect("the test's settings");
    }

    /// The file with the test's settings.
    pub fn config(&self) -> PathBuf {
        self.data.path().join("test.toml")
    }

    /// Starts the process (again) on the same data.
    pub fn launch(&mut self) {
        self.process = Some(self.up(&self.runtime));
        self.wait_ready();
    }

    /// Starts the node with another runtime, which must end by itself, and not well; its log.
    pub fn refused(&self, runtime: &str) -> String {
        let ended = self.up(runtime).wait().expect("the process ends");
        assert!(!ended.success(), "it started with {runtime}");
        self.log()
    }

    fn up(&self, runtime: &str) -> Child {
        let log = fs::File::options().create(true).append(true).open(self.log_path()).expect("a log file");
        Command::new(SHOAL)
            .args(["up", "--name", "node-a", "--runtime", runtime])
            // How full the machine's disk is, is no part of a test; those about a full one are not configured.
            .args((!self.bridge.is_empty()).then_some("--set=agent.least_free_disk=0"))
            .args(["--listen", &format!("127.0.0.1:{}", self.port)])
            .env("SHOAL_AGENT_KUBELET_PORT", self.kubelet_port.to_string())
            .arg("--data")
            .arg(self.data.path().join("node"))
            .arg("--config")
            .arg(self.config())
            .envs(self.environment.iter().cloned())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a log file"))
            .stderr(log)
            .spawn()
            .expect("shoal starts")
    }

    fn wait_ready(&mut self) {
        let ready = r"-o=jsonpath={.status.conditions[?(@.type=='Ready')].status}";
        let started = wait::until(&"the node is Ready", PATIENCE, || {
            let ended = self.process.as_mut().and_then(|process| process.try_wait().ok().flatten());
            assert!(ended.is_none(), "the node has ended ({ended:?}):\n{}", self.log());
            match self.try_kubectl(&["get", "node", "node-a", ready])?.as_str() {
                // A new cluster makes its first namespace and that one's account a moment later.
                "True" => self
                    .try_kubectl(&["get", "serviceaccount", "default", "-o=name"])
                    .and_then(|_| self.try_kubectl(&["get", "service", "kubernetes", "-o=name"])),
                other => Err(format!("Ready={other}")),
            }
        });
        started.unwrap_or_else(|error| panic!("the node is not Ready ({error}):\n{}", self.log()));
    }

    /// The bridge of its pods.
    pub fn bridge(&self) -> &str {
        &self.bridge
    }

    /// The control group that all pods of the node are below.
    pub fn cgroup(&self) -> String {
        format!("/shoal-{}/", self.bridge)
    }

    /// The admin's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.data.path().join("node/admin.kubeconfig")
    }

    /// The PID of the edge process, if it runs.
    pub fn edge_pid(&self) -> Option<nix::unistd::Pid> {
        edge::pid(&self.data.path().join("node"))
    }

    /// Kills the node process and the edge process. Containers and their shims keep running.
    pub fn kill_9(&mut self) {
        self.kill_node_process();
        edge::kill_9(&self.data.path().join("node"));
    }

    /// Kills only the node process. The edge process keeps serving.
    pub fn kill_node_process(&mut self) {
        let mut process = self.process.take().expect("the node runs");
        process.kill().expect("kill -9");
        process.wait().expect("the process ends");
    }

    /// Sends SIGTERM to the node process and waits for its exit. The edge process keeps serving.
    pub fn terminate(&mut self) {
        self.end_by("-TERM");
    }

    /// Sends a signal, as `kill` names it, and waits for the end of the process.
    pub fn end_by(&mut self, signal: &str) {
        let mut process = self.process.take().expect("the node runs");
        run(Command::new("kill").arg(signal).arg(process.id().to_string()));
        process.wait().expect("the process ends");
    }

    /// Ends the node with everything on it.
    pub fn down(&self) -> String {
        let mut down = Command::new(SHOAL);
        run(down.arg("down").arg("--data").arg(self.data.path().join("node")).arg("--config").arg(self.config()))
    }

    fn log_path(&self) -> PathBuf {
        self.data.path().join("shoal.log")
    }

    /// The end of the node's log.
    pub fn log(&self) -> String {
        let text = fs::read_to_string(self.log_path()).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(80)..].join("\n")
    }

    /// A command with the node's kubeconfig in its environment.
    pub fn command(&self, program: &str, args: &[&str]) -> Command {
        let mut command = Command::new(program);
        command.args(args).env("KUBECONFIG", self.kubeconfig()).env("NO_COLOR", "1").stdin(Stdio::null());
        command
    }

    /// Runs kubectl; its output where it succeeds, its complaint where it does not.
    pub fn try_kubectl(&self, args: &[&str]) -> Result<String, String> {
        if let Some(query) = wait::query_for(args) {
            return query.send(&self.kubeconfig(), None);
        }
        outcome(&self.command("kubectl", args).output().expect("kubectl is installed"))
    }

    /// Runs kubectl, which must succeed.
    pub fn kubectl(&self, args: &[&str]) -> String {
        self.try_kubectl(args).unwrap_or_else(|error| panic!("kubectl {args:?}: {error}\nnode:\n{}", self.log()))
    }

    /// Runs shoal as a client, which must succeed.
    pub fn shoal(&self, args: &[&str]) -> String {
        let output = self.command(SHOAL, args).output().expect("shoal runs");
        outcome(&output).unwrap_or_else(|error| panic!("shoal {args:?}: {error}\nnode:\n{}", self.log()))
    }

    /// Gives the node an image around the machine's busybox, and answers its name.
    pub fn busybox(&self) -> &'static str {
        let archive = self.data.path().join("busybox.tar");
        image::write(&archive, image::NAME);
        let data = self.data.path().join("node");
        self.shoal(&["image", "--data", text(&data), "import", text(&archive)]);
        image::NAME
    }

    /// Runs kubectl with a manifest on its standard input.
    pub fn apply(&self, manifest: &str) -> String {
        self.try_apply(manifest).unwrap_or_else(|error| panic!("apply: {error}\nnode:\n{}", self.log()))
    }

    /// Like [`Node::apply`], for manifests that may be refused.
    pub fn try_apply(&self, manifest: &str) -> Result<String, String> {
        let file = self.data.path().join("manifest.yaml");
        fs::write(&file, manifest).expect("a manifest file");
        self.try_kubectl(&["apply", "-f", file.to_str().expect("a plain path")])
    }

    /// Asks again until `accept` likes kubectl's answer.
    pub fn eventually(&self, args: &[&str], accept: impl Fn(&str) -> bool) -> String {
        let accepted = wait::until(&args, PATIENCE, || match self.try_kubectl(args) {
            Ok(text) if accept(&text) => Ok(text),
            other => Err(other),
        });
        accepted.unwrap_or_else(|answer| panic!("kubectl {args:?} still says {answer:?}\nnode:\n{}", self.log()))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
        edge::kill_9(&self.data.path().join("node"));
        let mut down = Command::new(SHOAL);
        down.arg("down").arg("--data").arg(self.data.path().join("node")).arg("--config").arg(self.config());
        let output = down.output().expect("shoal down runs");
        drop(self.disks.take());
        if let (Err(error), false) = (outcome(&output), std::thread::panicking()) {
            panic!("shoal down: {error}");
        }
        if std::thread::panicking() {
            eprintln!("node log:\n{}", self.log());
        }
    }
}

/// Output of a command, or what it complained about.
pub fn outcome(output: &Output) -> Result<String, String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stdout) + &text(&output.stderr)) }
}

/// Runs a command that must succeed.
pub fn run(command: &mut Command) -> String {
    outcome(&command.output().expect("the program is installed")).unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// A port that this process has not used yet. No other process shares its network namespace (`scripts/runner`).
pub fn next_port() -> u16 {
    // Below the NodePorts and the ephemeral range, so that no connection takes the port before the node binds it.
    static NEXT_PORT: AtomicU16 = AtomicU16::new(21_000);
    NEXT_PORT.fetch_add(1, Ordering::SeqCst)
}

/// A manifest of the example's shape: `replicas` of the toolbox, answering `text`.
pub fn web(name: &str, replicas: u32, text: &str) -> String {
    format!(
        "apiVersion: apps/v1
kind: Deployment
metadata:
  name: {name}
spec:
  replicas: {replicas}
  selector:
    matchLabels: {{app: {name}}}
  template:
    metadata:
      labels: {{app: {name}}}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: web
        image: shoal.local/toolbox:latest
        imagePullPolicy: IfNotPresent
        args: [http-echo, --port, \"8080\", --text, {text}]
        ports:
        - containerPort: 8080
        readinessProbe:
          httpGet: {{path: /, port: 8080}}
          periodSeconds: 1
"
    )
}

/// A path as text.
pub fn text(path: &Path) -> &str {
    path.to_str().expect("a plain path")
}

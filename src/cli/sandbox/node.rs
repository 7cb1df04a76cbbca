//! One node of a sandbox: a hollow node on a loopback address, or a node with containers in namespaces of its own.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use tokio::net::TcpSocket;
use tokio::time::{Instant, sleep};

use super::directory::SandboxDirectory;
use super::network::SandboxSubnet;
use super::program::{ip, log_tail, remove_settings};
use crate::arguments::sandbox::SandboxFlags;
use crate::control;
use crate::down::SANDBOX_MARKER;
use crate::failure::Failure;
use crate::settings::{TOKEN_VARIABLE, run_directory};
use crate::up::IS_READY;
use shoal_runtime::cgroup;

/// Limit for each step of the start.
pub const START_TIMEOUT: Duration = Duration::from_mins(2);
pub const POLL_INTERVAL: Duration = Duration::from_millis(2);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_PORT_ATTEMPTS: usize = 32;
const UNSHARE_FLAGS: &str = "--net --mount --uts --ipc --pid --fork --kill-child --mount-proc --propagation slave";
/// The settings that separate a sandbox from the host.
const RESERVED_SETTINGS: [&str; 8] = ["data", "run", "listen", "name", "address", "runtime", "join", "network.bridge"];

pub struct SandboxNode {
    pub address: SocketAddr,
    name: String,
    data: PathBuf,
    process: Child,
    isolation: Isolation,
}

enum Isolation {
    Loopback { _reservation: TcpSocket },
    Namespaces { link: String, bridge: String, cgroup: PathBuf },
}

impl SandboxNode {
    /// Starts node `number`, counted from 1. It is hollow if it has no subnet. `join` is a seed and a token.
    pub fn spawn(
        flags: &SandboxFlags,
        directory: &SandboxDirectory,
        subnet: Option<SandboxSubnet>,
        number: u8,
        join: Option<(SocketAddr, &str)>,
    ) -> Result<Self, Failure> {
        let name = format!("sandbox-{number}");
        let data = directory.data(number);
        crate::preflight::data_directory(&data)?;
        fs::write(data.join(SANDBOX_MARKER), "")?;
        let (mut command, address, isolation) = match subnet {
            Some(subnet) => container_command(directory, subnet, number, &name)?,
            None => hollow_command(number)?,
        };
        command.args(["--name", &name, "--listen", &address.to_string()]);
        command.arg("--data").arg(&data).arg("--config").arg(directory.config());
        ignore_host_registries(&mut command, &data.with_extension("json"))?;
        // The disks of CI machines are often nearly full.
        command.arg("--set=agent.least_free_disk=0");
        // The traffic stays on this machine, which may lack WireGuard.
        command.arg("--set=network.encryption=off");
        command.args(flags.set.iter().map(|pair| format!("--set={pair}")));
        command.args(flags.no_controllers.then_some("--api-only"));
        remove_settings(&mut command);
        command.env_remove("NOTIFY_SOCKET").env_remove("INVOCATION_ID");
        if let Some((seed, token)) = join {
            command.arg(format!("--join={seed}")).env(TOKEN_VARIABLE, token);
        }
        command.stderr(File::create(data.with_extension("log"))?);
        // SAFETY: only one system call is made between fork and exec.
        unsafe { command.pre_exec(|| Ok(set_pdeathsig(Signal::SIGKILL)?)) };
        let context = format!("failed to run {}", command.get_program().to_string_lossy());
        let process = command.spawn().map_err(|error| Failure::from(error).context(&context))?;
        Ok(Self { address, name, data, process, isolation })
    }

    pub async fn wait_until_ready(&mut self) -> Result<(), Failure> {
        self.connect().map_err(|failure| self.failure(&format!("failed to start: {}", failure.message())))?;
        let deadline = Instant::now() + START_TIMEOUT;
        while !String::from_utf8_lossy(&fs::read(self.data.with_extension("log"))?).contains(IS_READY) {
            self.check_running()?;
            if Instant::now() > deadline {
                return Err(self.failure(&format!("is not Ready after {START_TIMEOUT:?}")));
            }
            sleep(POLL_INTERVAL).await;
        }
        // The control socket may be on a tmpfs that only the node's mount namespace has.
        let socket = control::path(&run_directory(&self.data));
        if !socket.exists() {
            std::os::unix::fs::symlink(format!("/proc/{}/root{}", self.process.id(), socket.display()), socket)?;
        }
        Ok(())
    }

    /// Attaches the node's network namespace to the bridge, in step with `machine.sh`.
    fn connect(&mut self) -> Result<(), Failure> {
        let Isolation::Namespaces { link, bridge, .. } = &self.isolation else { return Ok(()) };
        let pid = self.process.id();
        if let (Some(input), Some(output)) = (&mut self.process.stdin, &mut self.process.stdout) {
            output.read_exact(&mut [0]).map_err(|_| Failure::new("its namespaces were not created"))?;
            ip(&format!("link add {link} master {bridge} up type veth peer name eth0 netns {pid}"))?;
            input.write_all(b"\n")?;
        }
        Ok(())
    }

    pub fn check_running(&mut self) -> Result<(), Failure> {
        match self.process.try_wait()? {
            Some(status) => Err(self.failure(&format!("exited ({status})"))),
            None => Ok(()),
        }
    }

    pub fn kill(&mut self) {
        match &self.isolation {
            Isolation::Loopback { .. } => drop(self.process.kill()),
            Isolation::Namespaces { cgroup: pods, .. } => {
                // `unshare` is not killed, because its exit shows that the PID namespace is empty.
                self.process.stdin = None;
                // A frozen container exits only if its cgroup is thawed.
                cgroup::kill_everything(pods);
            }
        }
    }

    pub async fn wait_for_exit(&mut self) {
        let deadline = Instant::now() + STOP_TIMEOUT;
        while matches!(self.process.try_wait(), Ok(None)) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        let _ = self.process.kill();
    }

    fn failure(&self, event: &str) -> Failure {
        Failure::new(format!(
            "node {} {event}; its log ends with:\n{}",
            self.name,
            log_tail(&self.data.with_extension("log"))
        ))
    }
}

/// Rejects the settings that the sandbox chooses. The nodes validate all others.
pub fn check_settings(pairs: &[String]) -> Result<(), Failure> {
    match pairs.iter().filter_map(|pair| pair.split_once('=')).find(|(key, _)| RESERVED_SETTINGS.contains(key)) {
        Some((key, _)) => Err(Failure::usage(format!("--set cannot change {key}, which the sandbox chooses"))),
        None => Ok(()),
    }
}

fn hollow_command(number: u8) -> Result<(Command, SocketAddr, Isolation), Failure> {
    let reservation = reserve_port(Ipv4Addr::new(127, 0, 0, number))?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["up", "--runtime=hollow", "--set=agent.kubelet_port=0"]).stdin(Stdio::null()).stdout(Stdio::null());
    Ok((command, reservation.local_addr()?, Isolation::Loopback { _reservation: reservation }))
}

fn container_command(
    directory: &SandboxDirectory,
    subnet: SandboxSubnet,
    number: u8,
    name: &str,
) -> Result<(Command, SocketAddr, Isolation), Failure> {
    let address = subnet.address(number);
    let link = directory.link(number);
    let mut command = Command::new("unshare");
    command.args(UNSHARE_FLAGS.split(' ')).args(["sh", "-c", include_str!("machine.sh"), "sh", name]);
    command.args([address.to_string(), subnet.gateway().to_string()]).arg(directory.resolv_conf());
    command
        .arg(std::env::current_exe()?)
        .args(["up", "--runtime=embedded"])
        .arg(format!("--set=network.bridge={link}"));
    // The host's rules may see bridged packets, and must not take them for those of the host's own cluster.
    command.args(["--set=network.routing=tunnel", "--set=network.vxlan_port=14789"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let isolation = Isolation::Namespaces { link, bridge: directory.bridge(), cgroup: directory.cgroup(number) };
    Ok((command, SocketAddr::from((address, 6443)), isolation))
}

/// Replaces the default files with mirrors and credentials by an empty document.
fn ignore_host_registries(command: &mut Command, empty: &Path) -> std::io::Result<()> {
    command.args(["file", "credentials_file"].map(|key| format!("--set=registries.{key}={}", empty.display())));
    fs::write(empty, "{}")
}

/// Finds a port that is free for TCP and UDP. The socket does not listen, so the node can bind the port too, but the
/// kernel assigns it to no other TCP socket.
fn reserve_port(address: Ipv4Addr) -> Result<TcpSocket, Failure> {
    for _ in 0..MAX_PORT_ATTEMPTS {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(SocketAddr::from((address, 0)))?;
        if UdpSocket::bind(socket.local_addr()?).is_ok() {
            return Ok(socket);
        }
    }
    Err(Failure::new(format!("failed to find a free port on {address}")))
}

//! One node of the run: its process, which is started, killed, held up and made to run out of disk.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::processes;
use super::scenario::{Runtime, Scenario};
use super::slow_disk::SlowDisk;
use super::test_bed::Plot;
use super::test_bed::program::{bounded, within};
use shoal_cli::failure::Failure;
use shoal_world::task::spawn_blocking;

/// How long a command about the node may take.
const COMMAND: Duration = Duration::from_mins(1);
/// How long the import of an image may take.
const IMPORT: Duration = Duration::from_mins(10);
/// How long the node process may take to exit after `SIGTERM`.
const TERMINATION: Duration = Duration::from_secs(30);
/// How long `shoal down` may take, and how often it is looked after.
const DOWN: Duration = Duration::from_mins(1);
const POLL: Duration = Duration::from_millis(50);
/// In the data directory: what fills the disk.
const FILLER: &str = "chaos.filler";
/// Bytes that are written at once, first and when these no longer fit.
const PIECES: [usize; 2] = [1 << 20, 4096];

/// A node.
pub struct Machine {
    /// Where it stands.
    pub plot: Plot,
    /// The installed binary.
    pub program: PathBuf,
    /// The node's `run` setting.
    run: PathBuf,
    slow_disk: Option<SlowDisk>,
    runtime: Runtime,
    settings: Vec<String>,
    config: PathBuf,
    process: Option<Child>,
    held: bool,
}

impl Machine {
    /// A node that has never run.
    ///
    /// # Errors
    /// Where its settings cannot be written.
    pub fn new(plot: Plot, scenario: &Scenario, program: PathBuf) -> Result<Self, Failure> {
        let config = plot.dir.join("config.toml");
        // The traffic stays on this machine, which may lack WireGuard.
        let network = format!("[network]\nbridge = \"{}\"\nencryption = \"off\"\n", plot.bridge);
        let text = format!("runtime = \"{}\"\n{network}", scenario.runtime.word());
        std::fs::write(&config, text)?;
        let settings = scenario.settings.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let run =
            scenario.settings.get("run").map_or_else(|| shoal_cli::settings::run_directory(&plot.data), PathBuf::from);
        Ok(Self {
            plot,
            program,
            run,
            slow_disk: None,
            runtime: scenario.runtime,
            settings,
            config,
            process: None,
            held: false,
        })
    }

    /// Starts its process; `join` names a member and gives a token.
    ///
    /// # Errors
    /// Where it runs already or cannot be started.
    pub fn start(&mut self, join: Option<(&str, &str)>) -> Result<(), Failure> {
        if self.process.is_some() {
            return Err(Failure::new(format!("{} is already running", self.plot.name)));
        }
        let log = File::options().create(true).append(true).open(self.plot.log())?;
        let mut command = self.shoal()?;
        command.args(["up", "--name", &self.plot.name]).arg("--data").arg(&self.plot.data);
        command.arg("--config").arg(&self.config).args(self.settings.iter().flat_map(|pair| ["--set", pair]));
        command.envs(std::env::var_os("SHOAL_MUTANT").map(|fault| ("SHOAL_MUTANT", fault)));
        if let Some((at, token)) = join {
            command.args(["--join", at]).env(shoal_cli::settings::TOKEN_VARIABLE, token);
        }
        self.process = Some(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        Ok(())
    }

    fn shoal(&self) -> Result<std::process::Command, Failure> {
        within(&self.plot.namespace, &self.program)
    }

    /// Runs this binary as a client on the node's machine, with the node's own credentials.
    ///
    /// # Errors
    /// What it complains about.
    pub async fn command(&self, words: &[&str]) -> Result<String, Failure> {
        let mut command = self.shoal()?;
        command.args(words).arg("--data").arg(&self.plot.data);
        bounded(command, COMMAND).await
    }

    /// Imports an image archive into the node.
    ///
    /// # Errors
    /// If `shoal image import` fails.
    pub async fn import(&self, archive: &Path) -> Result<(), Failure> {
        let mut command = self.shoal()?;
        command.args(["image", "--data"]).arg(&self.plot.data).arg("import").arg(archive);
        let context = format!("cannot import {} into {}", archive.display(), self.plot.name);
        bounded(command, IMPORT).await.map(drop).map_err(|failure| failure.context(&context))
    }

    /// Whether it runs and is not held up.
    pub fn runs(&self) -> bool {
        self.process.is_some() && !self.held
    }

    /// Kills the node process and the edge process. Containers and their shims keep running.
    ///
    /// # Errors
    /// If the node process does not run.
    pub fn kill(&mut self) -> Result<(), Failure> {
        self.kill_node_process()?;
        processes::kill_and_wait(self.edge_pid().as_slice())
    }

    /// Kills every process of the machine, containers included. The kernel keeps data that was not synced.
    ///
    /// # Errors
    /// If a process does not exit.
    pub fn power_off(&mut self) -> Result<(), Failure> {
        // Paused first, so that no process reacts to the death of another one.
        processes::signal(&processes::of_machine(&self.plot.namespace, true)?, Signal::SIGSTOP);
        processes::kill_and_wait(&processes::of_machine(&self.plot.namespace, true)?)?;
        self.held = false;
        self.process.take().map(|mut process| process.wait()).transpose()?;
        Ok(())
    }

    /// Sends `SIGTERM` to the node process and waits for its exit.
    ///
    /// # Errors
    /// If it does not run, or does not exit in time.
    pub async fn terminate_node_process(&mut self) -> Result<(), Failure> {
        processes::signal(&[self.process.as_ref().ok_or_else(|| self.absent())?.id()], Signal::SIGTERM);
        let deadline = tokio::time::Instant::now() + TERMINATION;
        while self.death().is_none() {
            if tokio::time::Instant::now() > deadline {
                self.kill_node_process()?;
                return Err(Failure::new(format!("{} still ran {TERMINATION:?} after SIGTERM", self.plot.name)));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// The edge process, if it runs. The PID file may be absent or stale.
    fn edge_pid(&self) -> Option<u32> {
        let pid = std::fs::read_to_string(self.run.join("edge.pid")).ok()?.trim().parse().ok()?;
        processes::of_machine(&self.plot.namespace, false).ok()?.contains(&pid).then_some(pid)
    }

    /// Delays every sync of the machine's processes until [`Self::restore_disk`].
    ///
    /// # Errors
    /// If the node process does not run or cannot be traced.
    pub async fn slow_disk(&mut self, delay: Duration) -> Result<(), Failure> {
        let node = self.process.as_ref().ok_or_else(|| self.absent())?.id();
        self.slow_disk = Some(SlowDisk::start(&self.plot, node, delay).await?);
        Ok(())
    }

    /// Removes the delay of [`Self::slow_disk`]; returns the number of syncs that were delayed.
    pub fn restore_disk(&mut self) -> usize {
        self.slow_disk.take().map_or(0, SlowDisk::finish)
    }

    /// Kills only the node process.
    ///
    /// # Errors
    /// If it does not run.
    pub fn kill_node_process(&mut self) -> Result<(), Failure> {
        let mut process = self.process.take().ok_or_else(|| self.absent())?;
        self.held = false;
        process.kill()?;
        process.wait()?;
        Ok(())
    }

    /// Pauses or resumes the node process and the edge process.
    ///
    /// # Errors
    /// If the node process does not run.
    pub fn hold(&mut self, held: bool) -> Result<(), Failure> {
        // The node process is paused first and resumed last, so that it does not replace a paused edge process.
        if held {
            self.hold_node_process(true)?;
        }
        processes::signal(self.edge_pid().as_slice(), pause_signal(held));
        self.hold_node_process(held)
    }

    /// Pauses or resumes only the node process.
    ///
    /// # Errors
    /// If it does not run.
    pub fn hold_node_process(&mut self, held: bool) -> Result<(), Failure> {
        let process = self.process.as_ref().ok_or_else(|| self.absent())?;
        let id = Pid::from_raw(i32::try_from(process.id())?);
        kill(id, pause_signal(held))?;
        self.held = held;
        Ok(())
    }

    /// Holds up, or lets go on, its process with the shims that hold its containers; with `containers` these too.
    ///
    /// # Errors
    /// Where it does not run.
    pub fn hold_all(&mut self, held: bool, containers: bool) -> Result<(), Failure> {
        self.process.as_ref().ok_or_else(|| self.absent())?;
        processes::signal(&processes::of_machine(&self.plot.namespace, containers)?, pause_signal(held));
        self.held = held;
        Ok(())
    }

    fn absent(&self) -> Failure {
        Failure::new(format!("{} is not running", self.plot.name))
    }

    /// How it ended, where it did so by itself since the last question.
    pub fn death(&mut self) -> Option<String> {
        let status = self.process.as_mut()?.try_wait().ok().flatten()?;
        self.process = None;
        Some(format!("{} exited ({status}):\n{}", self.plot.name, self.log_tail()))
    }

    /// The end of its log.
    pub fn log_tail(&self) -> String {
        shoal_cli::sandbox::program::log_tail(&self.plot.log())
    }

    /// Takes all the room that its disk has.
    ///
    /// # Errors
    /// Where the disk refuses for another reason than being full.
    pub async fn fill(&self) -> Result<(), Failure> {
        let file = self.plot.data.join(FILLER);
        spawn_blocking(move || fill(&file)).await??;
        Ok(())
    }

    /// Gives the room back.
    ///
    /// # Errors
    /// Where the disk refuses.
    pub fn free(&self) -> Result<(), Failure> {
        Ok(std::fs::remove_file(self.plot.data.join(FILLER))?)
    }

    /// Ends containers, which outlive their node's process.
    fn down(&self) -> Result<(), Failure> {
        let mut command = self.shoal()?;
        command.arg("down").arg("--data").arg(&self.plot.data).arg("--config").arg(&self.config);
        let mut process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        for _ in 0..DOWN.as_millis() / POLL.as_millis() {
            if process.try_wait()?.is_some() {
                return Ok(());
            }
            std::thread::sleep(POLL);
        }
        process.kill()?;
        process.wait()?;
        Err(Failure::new(format!("timed out after {DOWN:?}")))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.slow_disk = None;
        let _ = self.kill_node_process();
        // An interrupted run may have paused shims and containers, which `shoal down` would wait for.
        processes::signal(&processes::of_machine(&self.plot.namespace, true).unwrap_or_default(), Signal::SIGCONT);
        if self.runtime != Runtime::Hollow
            && let Err(failure) = self.down()
        {
            eprintln!("shoal down of {}: {}", self.plot.name, failure.message());
        }
        // The edge process outlives the node process.
        if let Err(failure) = self.power_off() {
            eprintln!("cannot stop the processes of {}: {}", self.plot.name, failure.message());
        }
    }
}

fn pause_signal(paused: bool) -> Signal {
    if paused { Signal::SIGSTOP } else { Signal::SIGCONT }
}

fn fill(file: &Path) -> std::io::Result<()> {
    let mut file = File::create(file)?;
    for size in PIECES {
        let piece = vec![0; size];
        loop {
            match file.write_all(&piece) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => break,
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

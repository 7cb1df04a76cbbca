//! Runs the shell blocks of one section of the disaster recovery page on test machines.
//!
//! The harness stands in for systemd. The page's paths and addresses are replaced by those of the test.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use super::page::{self, Block};
use crate::mesh::harness::process::bounded;
use crate::mesh::harness::{Machine, PATIENCE, Segment};

pub const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/operate/disaster-recovery.md");

/// The blocks of a section that have not run yet. Dropping it checks that there are none.
pub struct Procedure {
    blocks: VecDeque<Block>,
    /// The working directory on all machines, so that no file has to be copied.
    directory: PathBuf,
    join: String,
}

impl Procedure {
    pub fn new(segment: &Segment, heading: &str) -> Self {
        let all = page::blocks(&std::fs::read_to_string(PAGE).unwrap());
        let blocks = all.into_iter().filter(|block| block.heading == heading).collect();
        Self { blocks, directory: segment.dir().to_owned(), join: String::new() }
    }

    /// Sets the value of `--join`.
    pub fn with_join(mut self, addresses: String) -> Self {
        self.join = addresses;
        self
    }

    /// Runs the next block.
    pub fn step(&mut self, machine: &mut Machine) -> &mut Self {
        for line in self.blocks.pop_front().expect("the section has another block").script {
            self.run(machine, line.trim());
        }
        self
    }

    fn run(&self, machine: &mut Machine, line: &str) {
        if let Some(flags) = line.strip_prefix("sudo shoal install --now") {
            let token = self.directory.join("token");
            let flags = flags.split_whitespace().skip(1).map(|flag| match flag {
                "token" => token.to_str().unwrap(),
                _ if flag.ends_with(":6443") => self.join.as_str(),
                _ => flag,
            });
            machine.kill_9_if_it_runs();
            machine.up(&flags.collect::<Vec<_>>());
            // Nodes whose addresses have changed become Ready only together.
            if !self.join.contains(',') {
                machine.wait_usable();
            }
        } else if line == "sudo systemctl stop shoal" {
            machine.terminate_node_process();
        } else if line == "sudo systemctl start shoal" {
            machine.up(&[]);
            machine.wait_ready();
        } else {
            self.shell(machine, line);
        }
    }

    /// Runs one line as root without a kubeconfig.
    pub fn shell(&self, machine: &Machine, line: &str) {
        let line = line.replace("/var/lib/shoal", machine.data.to_str().unwrap());
        let line = line.replace("/mnt/backups", self.directory.join("backups").to_str().unwrap());
        let script = format!(r#"sudo() {{ "$@"; }}; shoal() {{ "$0" "$@"; }}; {line}"#);
        let mut shell = machine.command("bash");
        shell.args(["-ec", &script]).arg(Path::new(env!("CARGO_BIN_EXE_shoal"))).current_dir(&self.directory);
        shell.env_remove("KUBECONFIG").env("HOME", &self.directory).env("SHOAL_DATA", &machine.data);
        bounded(&mut shell, 2 * PATIENCE).unwrap_or_else(|error| panic!("`{line}` on {}: {error}", machine.name));
    }
}

impl Drop for Procedure {
    fn drop(&mut self) {
        assert!(self.blocks.is_empty() || std::thread::panicking(), "not run: {:?}", self.blocks);
    }
}

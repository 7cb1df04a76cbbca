//! SELinux labels, and the directories that are never relabelled.

use serde::{Deserialize, Serialize};

/// Directories that are never relabelled, although volumes below them are.
pub const SYSTEM_DIRECTORIES: [&str; 12] =
    ["/", "/home", "/media", "/mnt", "/opt", "/run", "/srv", "/tmp", "/var", "/var/lib", "/var/log", "/var/run"];
/// Directories in which nothing is relabelled.
pub const SYSTEM_TREES: [&str; 10] =
    ["/bin", "/boot", "/dev", "/etc", "/lib", "/lib64", "/proc", "/root", "/sbin", "/usr"];

/// `seLinuxOptions`, or a whole label. An empty part of the options stands for the host's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeLinuxOptions {
    /// The SELinux user.
    pub user: String,
    /// The role.
    pub role: String,
    /// The type.
    pub kind: String,
    /// The level, such as `s0:c1,c2`.
    pub level: String,
}

/// The labels that a host's policy defines for containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerContexts {
    /// The label of processes.
    pub process: SeLinuxOptions,
    /// The label of files.
    pub file: SeLinuxOptions,
}

impl SeLinuxOptions {
    /// Parses `user:role:type:level`.
    pub fn parse(label: &str) -> Option<Self> {
        let mut parts = label.splitn(4, ':').map(str::to_owned);
        Some(Self { user: parts.next()?, role: parts.next()?, kind: parts.next()?, level: parts.next()? })
    }

    /// Formats `user:role:type:level`.
    pub fn label(&self) -> String {
        format!("{}:{}:{}:{}", self.user, self.role, self.kind, self.level)
    }

    /// Rejects characters that would end a part of the label, or a mount option that contains the label.
    pub fn check(&self) -> Result<(), String> {
        let parts = [("user", &self.user, ""), ("role", &self.role, ""), ("type", &self.kind, "")];
        for (name, value, others) in parts.into_iter().chain([("level", &self.level, ":,")]) {
            if !value.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c) || others.contains(c)) {
                return Err(format!("seLinuxOptions.{name} {value:?} is not valid"));
            }
        }
        Ok(())
    }
}

impl ContainerContexts {
    /// Parses a policy's `contexts/lxc_contexts`.
    pub fn parse(text: &str) -> Option<Self> {
        let entries = || text.lines().filter_map(|line| line.split_once('='));
        let find = |key: &str| {
            let (_, value) = entries().find(|(name, _)| name.trim() == key)?;
            SeLinuxOptions::parse(value.trim().trim_matches('"'))
        };
        Some(Self { process: find("process")?, file: find("file")? })
    }

    /// The label of a container's processes. `pod_level` applies unless `options` has a level.
    pub fn process_label(&self, options: &SeLinuxOptions, pod_level: &str) -> String {
        let label = SeLinuxOptions {
            user: or_default(&options.user, &self.process.user),
            role: or_default(&options.role, &self.process.role),
            kind: or_default(&options.kind, &self.process.kind),
            level: or_default(&options.level, pod_level),
        };
        label.label()
    }

    /// The label of a container's files. The role and type of `options` apply only to processes.
    pub fn file_label(&self, options: &SeLinuxOptions, pod_level: &str) -> String {
        let label = SeLinuxOptions {
            user: or_default(&options.user, &self.file.user),
            level: or_default(&options.level, pod_level),
            ..self.file.clone()
        };
        label.label()
    }
}

fn or_default(value: &str, default: &str) -> String {
    if value.is_empty() { default } else { value }.to_owned()
}

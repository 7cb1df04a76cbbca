//! Installs Shoal's CNI plugin and its configuration. A file of another program is never replaced or removed.
//!
//! A runtime uses the first configuration of its directory, by name, for all pods of all clients. Shoal's would either be
//! ignored or take over another client's pods, so it is written only into a directory that has none.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::network::chain::config::is_run_by_node;

const CONFIG: &str = "10-shoal.conflist";
const PLUGIN: &str = "shoal-cni";
const LOOPBACK: &str = "loopback";
/// The plugins are scripts and not links, because `cp` of another plugin would write through a link into the binary.
const SCRIPT_HEAD: &str = "#!/bin/sh\n# Installed by Shoal; `shoal down` removes it.\n";

#[derive(Debug, Clone)]
pub struct CniFiles {
    pub config_dir: PathBuf,
    pub plugin_dir: PathBuf,
    pub binary: PathBuf,
    /// The node's run directory, which identifies its configuration.
    pub run: PathBuf,
}

impl CniFiles {
    /// Fails if the runtime would not use Shoal's configuration, or if installing it would displace another.
    pub fn check(&self) -> Result<(), String> {
        let is_installed = self.is_installed();
        let conflicts = |name: &&String| !is_installed || name.as_str() < CONFIG;
        let foreign = self.foreign_configs()?;
        let Some(name) = foreign.iter().find(conflicts) else { return Ok(()) };
        let path = self.config_dir.join(name);
        if is_run_by_node(&path) {
            return Err(format!(
                "the CRI runtime would use {}; give it a name that sorts after {CONFIG}",
                path.display()
            ));
        }
        Err(format!(
            "another CNI configuration exists at {}; move it away, or give the CRI runtime a directory of its own and \
             set `cri.cni_config_dir` to it",
            path.display()
        ))
    }

    /// The names of the configurations that are not this node's, sorted.
    pub fn foreign_configs(&self) -> Result<Vec<String>, String> {
        let entries = match fs::read_dir(&self.config_dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(|error| format!("failed to list {}: {error}", self.config_dir.display()))?,
        };
        let is_config = |name: &String| {
            name.rsplit_once('.').is_some_and(|(_, extension)| ["conf", "conflist", "json"].contains(&extension))
        };
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let mut names: Vec<_> = names.filter(is_config).filter(|name| name != CONFIG || !self.is_installed()).collect();
        // The runtime never reaches a later file, so chained plugins can share the directory.
        names.retain(|name| name.as_str() <= CONFIG || !is_run_by_node(&self.config_dir.join(name)));
        names.sort();
        Ok(names)
    }

    /// Writes the files that are missing or outdated, and nothing otherwise.
    pub fn install(&self) -> Result<(), String> {
        self.check()?;
        let binary = self.binary.to_string_lossy().replace('\'', r"'\''");
        let script = format!("{SCRIPT_HEAD}exec '{binary}' cri cni\n");
        // The plugins come first: CRI-O skips a configuration whose plugin is missing.
        for name in [PLUGIN, LOOPBACK] {
            let path = self.plugin_dir.join(name);
            if is_own_script(&path) || fs::symlink_metadata(&path).is_err() {
                replace(&path, &script, 0o755)?;
            } else if name == PLUGIN {
                return Err(format!("failed to install the CNI plugin: {} is another program's", path.display()));
            }
        }
        let plugin = json!({ "type": PLUGIN, "runDirectory": self.run.to_string_lossy() });
        let config = json!({ "cniVersion": "1.0.0", "name": "shoal", "disableCheck": true, "plugins": [plugin] });
        replace(&self.config_dir.join(CONFIG), &format!("{config:#}\n"), 0o644)
    }

    /// Removes this node's files. Another node that shares the plugin directory installs the plugins again.
    pub fn uninstall(&self) -> io::Result<()> {
        if !self.is_installed() {
            return Ok(());
        }
        let scripts = [PLUGIN, LOOPBACK].map(|name| self.plugin_dir.join(name));
        scripts.iter().filter(|path| is_own_script(path)).try_for_each(fs::remove_file)?;
        fs::remove_file(self.config_dir.join(CONFIG))
    }

    fn is_installed(&self) -> bool {
        let config = fs::read(self.config_dir.join(CONFIG)).ok();
        let config: Option<Value> = config.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let run = config.as_ref().and_then(|config| config.pointer("/plugins/0/runDirectory")?.as_str());
        run.is_some_and(|run| Path::new(run) == self.run)
    }
}

fn is_own_script(path: &Path) -> bool {
    let mut head = [0; SCRIPT_HEAD.len()];
    let read = fs::File::open(path).and_then(|mut file| io::Read::read_exact(&mut file, &mut head));
    read.is_ok() && head == SCRIPT_HEAD.as_bytes()
}

fn replace(path: &Path, text: &str, mode: u32) -> Result<(), String> {
    if fs::read_to_string(path).is_ok_and(|present| present == text) {
        return Ok(());
    }
    let draft = path.with_extension("shoal-draft");
    let write = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut file = fs::File::create(&draft)?;
        file.set_permissions(fs::Permissions::from_mode(mode))?;
        file.write_all(text.as_bytes())?;
        // After a power failure, an empty file would count as another program's.
        file.sync_all()?;
        drop(file);
        fs::rename(&draft, path)
    };
    write().map_err(|error| format!("failed to write {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(root: &Path, run: &str) -> CniFiles {
        let config_dir = root.join("net.d");
        let plugin_dir = root.join("bin");
        fs::create_dir_all(&config_dir).unwrap();
        fs::create_dir_all(&plugin_dir).unwrap();
        CniFiles { config_dir, plugin_dir, binary: "/usr/bin/shoal".into(), run: run.into() }
    }

    #[test]
    fn cni_installation_accepts_later_files_of_chained_plugins() {
        let root = tempfile::tempdir().unwrap();
        let own = files(root.path(), "/run/a");
        let chained = r#"{"plugins":[{"type":"bandwidth"}]}"#;
        fs::write(own.config_dir.join("20-limits.conflist"), chained).unwrap();
        own.install().unwrap();
        fs::write(own.config_dir.join("05-limits.conflist"), chained).unwrap();
        assert!(own.install().unwrap_err().contains("sorts after"));
    }

    #[test]
    fn cni_installation_leaves_foreign_files_alone() {
        let root = tempfile::tempdir().unwrap();
        let own = files(root.path(), "/run/a");
        let late = own.config_dir.join("87-podman.conflist");
        let loopback = own.plugin_dir.join(LOOPBACK);
        fs::write(&late, "{}").unwrap();
        fs::write(&loopback, "foreign").unwrap();
        assert!(own.install().unwrap_err().contains("87-podman.conflist"));
        assert!(!own.is_installed());

        fs::remove_file(&late).unwrap();
        own.install().unwrap();
        let other = files(root.path(), "/run/b");
        assert!(other.install().unwrap_err().contains(CONFIG));
        other.uninstall().unwrap();
        // A configuration that arrives later matters only if the runtime prefers it.
        fs::write(&late, "{}").unwrap();
        own.install().unwrap();
        fs::write(own.config_dir.join("05-cilium.conf"), "{}").unwrap();
        assert!(own.install().unwrap_err().contains("05-cilium.conf"));

        own.uninstall().unwrap();
        assert_eq!(fs::read_dir(&own.config_dir).unwrap().count(), 2);
        assert_eq!(fs::read_dir(&own.plugin_dir).unwrap().count(), 1);
        assert_eq!(fs::read_to_string(loopback).unwrap(), "foreign");
    }
}

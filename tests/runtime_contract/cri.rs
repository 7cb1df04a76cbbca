//! A containerd with its CRI plugin, and the options of a CRI client for it.

use std::path::Path;
use std::sync::Arc;

use shoal::runtime::cri::{CriOptions, CriSettings};

use super::daemon::Containerd;

/// Starts a daemon that has no registry: its sandbox image is Shoal's own.
pub fn start() -> (Containerd, CriSettings) {
    let import_port = crate::cluster::node::next_port();
    let daemon = Containerd::start_with(&|directory| config(directory, import_port));
    let socket = daemon.socket();
    let settings = CriSettings {
        cni_config_dir: socket.with_file_name("net.d"),
        cni_plugin_dir: socket.with_file_name("cni-bin"),
        socket,
        import_port,
    };
    (daemon, settings)
}

/// The options of a client whose files are in `directory`.
pub fn options(settings: &CriSettings, directory: &Path, cgroup: &str) -> CriOptions {
    CriOptions {
        settings: settings.clone(),
        root: directory.join("data"),
        run: directory.join("run"),
        binary: env!("CARGO_BIN_EXE_shoal").into(),
        programs: &["sh", "echo"],
        cgroup_root: cgroup.into(),
        memory_bytes: 0,
        registries: Arc::default(),
    }
}

/// The settings as a node's configuration file has them.
pub fn toml(settings: &CriSettings) -> String {
    format!(
        "cri.socket = \"unix://{}\"\ncri.cni_config_dir = \"{}\"\ncri.cni_plugin_dir = \"{}\"\ncri.import_port = {}\n",
        settings.socket.display(),
        settings.cni_config_dir.display(),
        settings.cni_plugin_dir.display(),
        settings.import_port
    )
}

/// `restrict_oom_score_adj` is for hosts on which root lacks `CAP_SYS_RESOURCE`.
fn config(directory: &Path, import_port: u16) -> String {
    format!(
        r#"version = 2
root = "{0}/root"
state = "{0}/state"
disabled_plugins = ["io.containerd.internal.v1.opt"]
grpc.address = "{0}/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "127.0.0.1:{import_port}/shoal-pause:1"
netns_mounts_under_state_dir = true
restrict_oom_score_adj = true
cni = {{ bin_dir = "{0}/cni-bin", conf_dir = "{0}/net.d" }}
"#,
        directory.display()
    )
}

//! `shoal up`: reads the settings, checks the machine, runs the node until it is told to stop.
//!
//! `joining` checks what a node is told about its cluster, `node` is the node that runs, `again` begins anew.

mod again;
pub mod joining;
mod node;
mod progress;
mod small_host;

use std::io::IsTerminal as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use super::arguments::UpFlags;
use super::failure::Failure;
use super::lock::NodeLock;
use super::settings::{LogFormat, Settings, Sources};
use super::{control, doctor, install, leave, logging, preflight, ranges, started};
use shoal_actors::edge_process::{self, LogOptions};
use shoal_actors::node::boot::ADMIN_KUBECONFIG;
use shoal_actors::node::member_check::out::OutRecord;
use shoal_actors::node::restart::{Restart, Restarts};
use shoal_actors::settings::{NodeSettings, RuntimeKind};
use shoal_runtime::machine;

/// Bound on what still runs when the node has ended.
const SHUTDOWN_WITHIN: Duration = Duration::from_secs(1);

/// What runs in place of a node that is out of its cluster.
type RunOut = fn(&NodeSettings, &OutRecord) -> Result<ExitCode, Failure>;

/// Runs a node in the foreground.
pub fn run(flags: UpFlags, run_out: RunOut) -> Result<ExitCode, Failure> {
    // Pages of 2 MiB make a small heap large. Containers get them back (`shim/launch.rs`).
    let _ = nix::sys::prctl::set_thp_disable(true);
    // Whoever starts it may keep everything to themselves; what is private here says so itself.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    let token = flags.join.token.clone();
    let no_controllers = flags.no_controllers;
    let api_only = flags.api_only;
    let sources = sources(flags)?;
    let mut settings = Settings::load(&sources)?;
    settings.node.no_controllers = no_controllers;
    settings.node.api_only = api_only;
    logging::start(&settings.log)?;
    settings.node.edge_log =
        LogOptions { filter: settings.log.filter.clone(), is_json: settings.log.format == LogFormat::Json };
    leave::refuse_after(&settings.node.data).inspect_err(|_| install::unit::disable_own())?;
    joining::check(&mut settings, token, &sources.environment)?;
    ranges::resolve(&mut settings.node, &sources)?;
    preflight::data_directory(&settings.node.data)?;
    let mut lock = NodeLock::acquire(&settings.node.data)?;
    if let Some(record) = OutRecord::load(&settings.node.data) {
        lock.sign()?;
        install::unit::record(&settings.node.data);
        return run_out(&settings.node, &record);
    }
    preflight::check(&settings.node)?;
    if settings.node.runtime != RuntimeKind::Hollow {
        machine::raise_open_files();
        if !machine::outlive_others() {
            tracing::info!("cannot lower oom_score_adj; the node process and Guaranteed pods have no OOM protection");
        }
    }
    doctor::warn(&settings.node);
    lock.sign()?;
    install::unit::record(&settings.node.data);
    started::write(&settings.node, &sources)?;
    small_host::scale_defaults(&mut settings.node, machine::memory_bytes(), machine::process_memory_bytes());
    shoal_world::tick::enable();
    let control = settings.node.run.clone();
    let runtime = shoal_world::threads::NodeRuntime::new()?;
    let outcome = runtime.block_on(serve(settings.node.clone(), &control));
    // Blocking work that is still under way must not hold up the end of the process.
    runtime.shutdown_timeout(SHUTDOWN_WITHIN);
    match outcome? {
        None => Ok(ExitCode::SUCCESS),
        // Without the record, a new process would start as a member.
        Some(Restart::Out(record)) if record.save(&settings.node.data).is_err() => run_out(&settings.node, &record),
        Some(restart) => again::run(&settings.node, &restart),
    }
}

fn record_departure(name: &str, data: &Path) {
    eprintln!("node {name} has left the cluster");
    if let Err(error) = leave::note(data) {
        eprintln!("failed to record in {} that the node has left: {error}", data.display());
    }
}

/// Serves until the node ends, or is to begin anew.
async fn serve(settings: NodeSettings, run: &Path) -> Result<Option<Restart>, Failure> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut power = signal(SignalKind::from_raw(nix::libc::SIGPWR))?;
    let grace = settings.agent.shutdown_grace;
    let kubeconfig = settings.data.join(ADMIN_KUBECONFIG);
    let (name, data) = (settings.name.clone(), settings.data.clone());
    eprintln!("shoal {}: starting node {name} (data in {})", env!("CARGO_PKG_VERSION"), settings.data.display());
    let progress = progress::JoinProgress::begin(&settings);
    let restarts = Restarts::default();
    // A start may wait long, for a seed that does not answer: it can be given up.
    let node = tokio::select! {
        node = progress.show_during(node::start(settings, restarts.clone())) => node?,
        restart @ Restart::Out(_) = restarts.asked() => return Ok(Some(restart)),
        _ = terminate.recv() => return Ok(None),
        _ = interrupt.recv() => return Ok(None),
    };
    let socket = control::bind(run)?;
    let control = control::serve(&socket, &node);
    tokio::pin!(control);
    let mut announced = false;
    let machine_stops = loop {
        tokio::select! {
            () = node.ready(), if !announced => {
                announced = true;
                install::tell_ready();
                announce(&name, &node.url(), &kubeconfig, node.is_dashboard_enabled());
            }
            () = &mut control => {
                record_departure(&name, &data);
                eprintln!("stopping; containers keep running (`shoal down` stops them)");
                node.drain_and_stop().await;
                stop_edge(run);
                return Ok(None);
            }
            restart = node.restart() => {
                node.stop_for(&restart).await;
                return Ok(Some(restart));
            }
            failure = node.failed() => return node.after(failure).await,
            _ = terminate.recv() => break install::machine_is_stopping().await,
            _ = power.recv() => break true,
            _ = interrupt.recv() => break false,
        }
    };
    if machine_stops {
        // The pods need DNS until they have ended.
        node.shut_down(grace).await;
        stop_edge(run);
        return Ok(None);
    }
    eprintln!("stopping; containers keep running (`shoal down` stops them)");
    if super::down::marker::DownMarker::take(run) {
        node.drain_and_stop().await;
    } else {
        node.prepare_restart().await;
        node.stop().await;
    }
    Ok(None)
}

/// Stops the edge process of a node that is not restarting, so that the cluster gives it no restart grace.
fn stop_edge(run: &Path) {
    if let Err(error) = edge_process::stop(run) {
        eprintln!("failed to stop the edge process: {error}");
    }
}

/// Between a node's name and its address, once it is Ready.
pub const IS_READY: &str = "is Ready at";

fn announce(name: &str, url: &str, kubeconfig: &Path, is_dashboard_enabled: bool) {
    eprintln!("node {name} {IS_READY} {url}");
    if kubeconfig.exists() {
        eprintln!("  run the example:   {}", local_command("demo", kubeconfig));
        if is_dashboard_enabled {
            eprintln!("  use a browser:     {}", local_command("dashboard", kubeconfig));
        }
        eprintln!("  use kubectl:       {}kubectl --kubeconfig {} get nodes", sudo(), kubeconfig.display());
    } else {
        eprintln!("  check the cluster: {}", local_command("status", kubeconfig));
    }
    if std::io::stderr().is_terminal() {
        eprintln!("Ctrl-C stops only this process; `shoal down` also stops the pods.");
    }
}

/// A command line that reaches the node whose kubeconfig has this path.
fn local_command(command: &str, kubeconfig: &Path) -> String {
    let data = kubeconfig.parent().filter(|data| *data != Path::new(super::settings::SYSTEM_DATA));
    format!("{}shoal {command}{}", sudo(), data.map(|data| format!(" --data {}", data.display())).unwrap_or_default())
}

fn sudo() -> &'static str {
    if nix::unistd::geteuid().is_root() { "sudo " } else { "" }
}

/// The sources of the settings of `shoal up` with these flags.
pub fn sources(flags: UpFlags) -> Result<Sources, Failure> {
    let mut values = Vec::new();
    let mut add = |key, value: Option<String>| values.extend(value.map(|value| (String::from(key), value)));
    add("data", flags.data);
    add("listen", flags.listen);
    add("name", flags.name);
    add("address", flags.address);
    add("join", (!flags.join.join.is_empty()).then(|| flags.join.join.join(",")));
    add("token_file", flags.join.token_file);
    add("zone", flags.join.zone);
    add("node_labels", (!flags.join.node_label.is_empty()).then(|| flags.join.node_label.join(",")));
    add("node_taints", (!flags.join.node_taint.is_empty()).then(|| flags.join.node_taint.join(",")));
    add("api.tls_sans", (!flags.tls_san.is_empty()).then(|| flags.tls_san.join(",")));
    add("runtime", flags.runtime);
    add("containerd_socket", flags.containerd_socket);
    add("network.pod_cidr", flags.pod_cidr);
    add("log.filter", flags.log);
    add("log.format", flags.log_format);
    for pair in &flags.set {
        let (key, value) =
            pair.split_once('=').ok_or_else(|| Failure::usage(format!("--set takes KEY=VALUE, not {pair:?}")))?;
        add(key, Some(value.to_string()));
    }
    Ok(Sources { file: flags.config, environment: environment(), flags: values })
}

/// The environment, without what is not text (no setting has such a name).
pub fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}
